# Packages, archives and images, all from one version number. They are made of static binaries, which
# need no gcc, so that each architecture builds the others.

ARCHES  := amd64 arm64
DIST    := dist
# Where the files of a release are put together; $(WORK)/linux-amd64 is also what an image is built from.
WORK    := .tools/release
RELEASE ?= $(shell packaging/version.sh)
# Files in packages carry the time of the commit, so that the same commit makes the same bytes.
MADE_AT ?= $(shell git log -1 --format=%ct)

PACK    = tar --sort=name --mtime=@$(MADE_AT) --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX
IMAGES  := $(CURDIR)/.tools/images
PODMAN  := podman --root $(IMAGES) --runroot $(IMAGES)/run --storage-driver vfs
HAS_PODMAN = $(shell command -v podman)

$(TOOLS)/nfpm: PACKAGE := github.com/goreleaser/nfpm/v2/cmd/nfpm
$(TOOLS)/cyclonedx-gomod: PACKAGE := github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod
$(TOOLS)/nfpm $(TOOLS)/cyclonedx-gomod: packaging/tools/go.mod packaging/tools/go.sum
	@mkdir -p $(TOOLS)
	go -C packaging/tools build -trimpath -buildvcs=false -o ../../$@ $(PACKAGE)
	@touch $@

.PHONY: release
release: ## Build packages, archives and, with podman, images for amd64 and arm64 into dist/, e.g. RELEASE=v0.3.0.
	@[[ "$(RELEASE)" =~ ^v[0-9]+\.[0-9]+\.[0-9]+([-+][0-9A-Za-z.+-]+)?$$ ]] || { echo "RELEASE is a version such as v0.3.0, not $(RELEASE)"; exit 1; }
	rm -rf $(DIST) && mkdir -p $(DIST)
	$(MAKE) -j1 RELEASE=$(RELEASE) MADE_AT=$(MADE_AT) $(foreach arch,$(ARCHES),packages-$(arch) archive-$(arch) $(if $(HAS_PODMAN),image-$(arch) etcd-image-$(arch))) chart
	cd $(DIST) && sha256sum -- * > SHA256SUMS
	$(if $(HAS_PODMAN),,@echo "Warning: $(DIST) has no container images, because podman is not installed." >&2)

.PHONY: manual
manual: ## Write man pages, shell completions and the packaged manual to .tools/release/manual.
	rm -rf $(WORK)/manual
	SOURCE_DATE_EPOCH=$(MADE_AT) go test -count=1 ./config ./cmd/kvctl -run '^TestManual$$' -args -manual $(CURDIR)/$(WORK)/manual
	gzip -n9 $(WORK)/manual/man/*
	packaging/manual.sh $(WORK)/manual/doc

tree-%:
	mkdir -p $(WORK)/linux-$*/data
	CGO_ENABLED=0 GOOS=linux GOARCH=$* go build -trimpath -buildvcs=false \
	  -ldflags '-s -w -X $(MODULE)/version.Version=$(RELEASE) -X $(MODULE)/version.Commit=$(COMMIT)' \
	  -o $(WORK)/linux-$*/ ./cmd/kvd ./cmd/kvctl

packages-%: tree-% manual $(TOOLS)/nfpm
	mkdir -p $(DIST)
	for format in deb rpm; do \
	  RELEASE=$(RELEASE) ARCH=$* TREE=$(WORK)/linux-$* MANUAL=$(WORK)/manual SOURCE_DATE_EPOCH=$(MADE_AT) \
	    $(TOOLS)/nfpm package --config packaging/package/nfpm.yaml --packager $$format --target $(DIST)/; done

archive-%: NAME = kvd-$(RELEASE)-linux-$*
archive-%: tree-% manual $(TOOLS)/cyclonedx-gomod
	rm -rf $(WORK)/$(NAME) && mkdir -p $(WORK)/$(NAME)
	cp -r $(WORK)/linux-$*/kvd $(WORK)/linux-$*/kvctl $(WORK)/manual/man $(WORK)/manual/completions $(WORK)/manual/doc/* \
	  packaging/monitoring/kvd-{alerts.yaml,dashboard.json} packaging/package/{kvd.yaml,etcd-dropin.conf} packaging/image/{compose.yaml,Dockerfile} $(WORK)/$(NAME)
	$(PACK) -C $(WORK) -c $(NAME) | gzip -n9 > $(DIST)/$(NAME).tar.gz
	for program in kvd kvctl; do \
	  $(TOOLS)/cyclonedx-gomod bin -json -std -noserial -notimestamp -version $(RELEASE) \
	    -output $(DIST)/$(NAME).$$program.cdx.json $(WORK)/$(NAME)/$$program; done
	rm -rf $(WORK)/$(NAME)

# $(call build_image,NAME,DOCKERFILE,FILE) builds an image for the target's architecture, and saves it as $(DIST)/kvd-...-FILE.
define build_image
	rm -rf $(IMAGES) # it remembers where it lay, and a clone may be moved
	$(PODMAN) build --quiet --isolation chroot --layers=false --platform linux/$* --timestamp $(MADE_AT) \
	  --label org.opencontainers.image.version=$(RELEASE) --label org.opencontainers.image.revision=$(COMMIT) \
	  --tag $1 --file packaging/image/$2 $(WORK)/linux-$*
	mkdir -p $(DIST) && rm -f $(DIST)/kvd-$(RELEASE)-linux-$*-$3
	$(PODMAN) save --quiet --format docker-archive --output $(DIST)/kvd-$(RELEASE)-linux-$*-$3 $1
	rm -rf $(IMAGES)
endef

# The whole name is that which docker gives to "kvd".
image-%: tree-%
	$(call build_image,docker.io/library/kvd:$(subst +,-,$(RELEASE)),Dockerfile,image.tar)

# kubeadm requires the name etcd, and reads etcd's version from the tag.
ETCD_TAG = $(patsubst v%,%,$(shell go list -m -f '{{.Version}}' go.etcd.io/etcd/api/v3))-kvd.$(subst +,-,$(RELEASE:v%=%))
etcd-image-%: tree-%
	mkdir -p $(WORK)/linux-$*/links
	cd $(WORK)/linux-$*/links && ln -sf kvd etcd && ln -sf kvctl etcdctl
	$(call build_image,localhost/kvd/etcd:$(ETCD_TAG),Dockerfile.etcd,etcd-image.tar)

# What `helm package` makes. The chart's version has no v, that of the image does.
.PHONY: chart
chart:
	rm -rf $(WORK)/chart && mkdir -p $(WORK)/chart $(DIST)
	cp -rL packaging/helm/kvd $(WORK)/chart/
	sed -i -e 's/^version: .*/version: $(RELEASE:v%=%)/' -e 's/^appVersion: .*/appVersion: $(subst +,-,$(RELEASE))/' $(WORK)/chart/kvd/Chart.yaml
	$(PACK) -C $(WORK)/chart -c kvd | gzip -n9 > $(DIST)/kvd-chart-$(RELEASE:v%=%).tgz
	cp packaging/monitoring/kvd-alerts.yaml packaging/monitoring/kvd-dashboard.json $(DIST)/

# A clean system with systemd, on which packages are installed, and what the README asks for.
CLEAN_ROOT := .tools/clean-system.tar
$(CLEAN_ROOT):
	@mkdir -p $(@D)
	mmdebstrap --quiet --format=tar --variant=essential --include=systemd,make,openssl bookworm $@.part
	mv $@.part $@

.PHONY: test-packages
test-packages: HOST = $(shell go env GOHOSTARCH)
test-packages: TESTED := $(WORK)/tested
test-packages: $(CLEAN_ROOT) .tools/etcd/etcd ## Install the package on a clean system and test the README's commands and the image. Needs root, systemd-nspawn and podman.
	rm -rf $(TESTED)
	$(MAKE) -j1 DIST=$(TESTED) RELEASE=v0.0.1 packages-$(HOST) image-$(HOST) etcd-image-$(HOST)
	RELEASE=v0.0.2 ARCH=$(HOST) TREE=$(WORK)/linux-$(HOST) MANUAL=$(WORK)/manual \
	  $(TOOLS)/nfpm package --config packaging/package/nfpm.yaml --packager deb --target $(TESTED)/next.deb
	KVD_TEST_CLEAN_ROOT=$(CURDIR)/$(CLEAN_ROOT) KVD_TEST_KVCTL=$(CURDIR)/$(WORK)/linux-$(HOST)/kvctl \
	  KVD_TEST_DEB=$(CURDIR)/$(TESTED)/kvd_0.0.1_$(HOST).deb KVD_TEST_NEXT_DEB=$(CURDIR)/$(TESTED)/next.deb \
	  KVD_TEST_IMAGE=$(CURDIR)/$(TESTED)/kvd-v0.0.1-linux-$(HOST)-image.tar \
	  KVD_TEST_ETCD_IMAGE=$(CURDIR)/$(TESTED)/kvd-v0.0.1-linux-$(HOST)-etcd-image.tar KVD_TEST_ETCD=$(CURDIR)/$(ETCD) \
	  go test -count=1 -timeout 5m ./packaging/installed
