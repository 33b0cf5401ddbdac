# Real etcd releases for tests, in .tools/etcd/3.N: etcd, and the tool that restores its snapshots.
ETCD_DIR := .tools/etcd
ETCD_3.5 := v3.5.37
ETCD_3.6 := v3.6.18
ETCD_3.7 := v3.7.5

.PHONY: etcds
etcds: $(foreach minor,3.4 3.5 3.6 3.7,$(ETCD_DIR)/$(minor)/etcd) ## Build etcd 3.4 to 3.7 into .tools/etcd. Needs micromamba for 3.4.

# Each release needs a module of its own, and `go install` rejects the replace directives of etcd's modules.
$(ETCD_DIR)/%/etcd: tools/etcd.mk
	rm -rf $(@D) && mkdir -p $(@D)/module
	cd $(@D)/module && go mod init etcd && go get go.etcd.io/etcd/{server,etcdutl}/v3@$(ETCD_$*) && \
	  go build -buildvcs=false -ldflags '-s -w' -o .. go.etcd.io/etcd/{server,etcdutl}/v3
	rm -rf $(@D)/module && mv $(@D)/server $@

# The tags of 3.4 are not valid Go module versions, so this release comes from conda-forge. Its etcdctl restores snapshots.
$(ETCD_DIR)/3.4/etcd:
	@command -v micromamba >/dev/null || { echo 'etcd 3.4 needs micromamba, or etcd and etcdctl in $(@D): https://github.com/etcd-io/etcd/releases' >&2; exit 1; }
	micromamba create -y -q -p $(@D)/conda -c conda-forge etcd=3.4
	cp $(@D)/conda/bin/etcd{ctl,} $(@D) && rm -rf $(@D)/conda

HELM := .tools/helm/bin/helm

$(HELM):
	micromamba create -y -q -p .tools/helm -c conda-forge kubernetes-helm

.PHONY: test-etcds
test-etcds: export KVD_TEST_ETCDS := $(CURDIR)/$(ETCD_DIR)
test-etcds: build etcds $(HELM) ## Test kvd's snapshots, flags and data directory with etcd 3.4 to 3.7, and the guide to replacing etcd.
	PATH=$(CURDIR)/$(dir $(HELM)):$$PATH $(CLUSTER_ENV) go test -count=1 -timeout 5m -run ReplaceEtcd ./tests/firstday
	cd tests/backup && $(CLUSTER_ENV) go test -count=1 -timeout 5m -run EtcdReleases .
	KVD_TEST_ETCD=$$KVD_TEST_ETCDS/3.7/etcd $(CLUSTER_ENV) go test -count=1 -timeout 5m -run EtcdReleases ./tests/migrate

.PHONY: test-adopt
test-adopt: export KVD_TEST_ETCDS := $(CURDIR)/$(ETCD_DIR)
test-adopt: build etcds ## Convert clusters of etcd 3.4 to 3.7 in place, and compare them with a restarted etcd.
	$(CLUSTER_ENV) go test -count=1 -parallel 3 -timeout 10m ./tests/adopt $(ARGS)

.PHONY: adopt-pause
adopt-pause: export KVD_TEST_ETCDS := $(CURDIR)/$(ETCD_DIR)
adopt-pause: build $(ETCD_DIR)/3.6/etcd ## Measure how long writes pause while etcd is converted, e.g. ARGS='-megabytes 2000 -members 1'.
	$(CLUSTER_ENV) go test -count=1 -timeout 30m -v -run '^TestPause$$' ./tests/adopt -args -megabytes 100 $(ARGS)
