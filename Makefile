# Building kvd needs only Go. Every other tool is a Go module, pinned in tools/go.mod and built into .tools/bin.
# The race detector also needs gcc, and changes to the console need Node and npm for `make generate`.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := build
MAKEFLAGS += --no-print-directory

# With -trimpath, clones, released builds and tools all share one build cache.
export GOFLAGS := $(shell go env GOFLAGS 2>/dev/null) -trimpath

MODULE  := github.com/kvd-io/kvd
VERSION := $(shell git describe --tags --match 'v[0-9]*' --dirty 2>/dev/null || packaging/version.sh 2>/dev/null || echo v0.0.0-dev)
COMMIT  := $(shell git rev-parse HEAD 2>/dev/null || echo unknown)
LDFLAGS := -X $(MODULE)/version.Version=$(VERSION) -X $(MODULE)/version.Commit=$(COMMIT)
# LDFLAGS stamps the commit, because Go's own VCS stamp would need git to trust the directory's owner. These flags let
# `go test` reuse the same compiled packages.
GOBUILD = go build -buildvcs=false -ldflags '$(LDFLAGS)'

TOOLS   := .tools/bin
# The console's npm dependencies. npm writes this file when it installs them.
WEB     := console/web/node_modules/.package-lock.json
FUZZTIME ?= 10s
# A C compiler only counts if the C library headers are installed too.
COMPILES_C := $(shell $$(go env CC 2>/dev/null) -include stdlib.h -x c -fsyntax-only /dev/null 2>/dev/null && echo yes)
# Tests, benchmarks and releases all use the same kind of build. Only the race detector needs cgo.
export CGO_ENABLED := 0
# Passed on to make test, to the demo and to the benchmarks, e.g. make bench ARGS='-members 3 -pairs 5'.
ARGS    ?=
MEASURE := go run -buildvcs=false ./tests/measure

COMMON_TARGETS := build run test test-long lint generate simulate stress test-etcd test-upgrade bench clean
TARGET_HELP = sed -E 's/^/  /; s/:.*\#\# /\t/' | expand -t 24

.PHONY: help
help: ## List the targets.
	@echo 'Common targets:'
	@for target in $(COMMON_TARGETS); do grep -hE "^$$target:.*## " $(MAKEFILE_LIST); done | $(TARGET_HELP)
	@printf '\nOther targets:\n'
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | grep -v $(COMMON_TARGETS:%=-e ^%:) | sort | $(TARGET_HELP)

.PHONY: go
go:
	@version=$$(go version) && [[ "$$version" =~ go1\.(2[1-9]|[3-9][0-9]) ]] || { \
	  echo "kvd needs Go 1.21 or newer, which downloads the release that go.mod names. Found: $${version:-none}. See https://go.dev/dl" >&2; exit 1; }

.PHONY: gcc
gcc:
	@[ -n "$(COMPILES_C)" ] || { echo 'The race detector needs a C compiler and the headers of the C library (Debian: apt install gcc libc6-dev).' >&2; exit 1; }

.PHONY: build
build: go ## Build bin/kvd and bin/kvctl.
	$(GOBUILD) -o bin/ ./cmd/kvd ./cmd/kvctl

# Earlier releases kept the data in default.kvd.
RUN_DATA := $(firstword $(wildcard default.kvd) default.etcd)

.PHONY: run
run: build ## Build kvd and start one member on 127.0.0.1:2379, with its data in ./default.etcd.
	@printf '%s\n' '' 'When the member is ready, run these commands in another terminal:' '' \
	  '  bin/kvctl put hello world' '  bin/kvctl get hello' '  bin/kvctl status' '' \
	  'Web console: http://127.0.0.1:2379/console/' '' 'Press Ctrl-C to stop the member.' ''
	@exec bin/kvd --data-dir $(RUN_DATA) \
	  --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
	  --listen-peer-urls http://127.0.0.1:2380 --initial-advertise-peer-urls http://127.0.0.1:2380 \
	  --initial-cluster default=http://127.0.0.1:2380 $(ARGS)

.PHONY: demo
demo: build ## Load real data into three members, split shards under load, kill a member, and verify the result.
	go run -buildvcs=false ./tests/demo $(ARGS)

.PHONY: test-etcd
test-etcd: build ## Run etcd's own tests against kvd, e.g. ARGS='-mode split -run TestKV'.
	cd tests/etcd && go run -buildvcs=false . $(ARGS)

# etcd's tests mostly wait, so three run at once. Without root, they run one at a time. Each call of etcdctl logs in, so
# passwords get the cheapest hash.
ETCD_GATE := E2E_TEST_MINIMAL=true KVD_BCRYPT_COST=4 go -C tests/etcd run -buildvcs=false . -apart -parallel 3

.PHONY: test-etcd-gate test-etcd-one test-etcd-further
test-etcd-gate: test-etcd-one test-etcd-further ## Run etcd's own tests with one shard, and a selection with several shards and on a tenant.

test-etcd-one: build
	$(ETCD_GATE) -mode one

test-etcd-further: build
	$(ETCD_GATE) -mode split -half
	$(ETCD_GATE) -mode tenant -parallel 2 -run '^Test(Alarm|AuthTxn|Compact|KVGet|LeaseGrantRevoke|TxnSucc|Watch)$$'

# Tests of whole clusters run the binaries in this directory, by default those of `make build`.
TEST_BINARIES := bin
CLUSTER_ENV := KVD_TEST_BIN=$(CURDIR)/$(TEST_BINARIES)/kvd KVD_TEST_KVCTL=$(CURDIR)/$(TEST_BINARIES)/kvctl

# Packages whose tests need no cluster of processes. Those below tests/ are test tools and models, and run only with RACE=1, as in CI.
CLUSTER_SUITES := chaos|clients|console|damage|e2e|migrate|firstday|powerloss|promised|upgrade
# The tests of ./server take the longest and mostly wait, so they start first.
UNITS ?= $(if $(RACE),,./server) $$(go list ./... | grep -vE '^$(MODULE)/(tests/$(if $(RACE),($(CLUSTER_SUITES)))|internal/lint|packaging)')
# The tests of tests/e2e that make test RACE=1 runs. make test-long runs the others.
CHOICE := ^TestSurface$$/^ManyShards$$

# $(call any_of,WORDS) is a regular expression that matches each of the words.
any_of = ^($(subst $() ,|,$(strip $1)))$$

# Sequential tests of mvcc that write much data. They are slow, especially with the race detector, so make test leaves them to
# make test-rounds, unless ARGS selects tests with -run.
BULK := ^TestSplitStoresStopSharingBlobFilesToFreeDiskSpace$$/^the_|$(call any_of,TestSplitKeepsTheLimitOnBlobFiles \
  TestStoreSizesCountEachRowOnceDuringSplit TestSharedBlobFilesAreNotCopiedOntoAFullDisk TestScanOfPinnedViewDoesNotFillBlockCache \
  TestStoreSizeExcludesRowsCopiedForPendingMerge TestSavedKeyCountsAreUpdatedOrIgnoredAfterCrash TestKeyCountsSurviveRestart \
  TestKeyCountsAreSavedAgainAfterOversizedBucketIsSplit TestDirectoryListingCountsLargePrefixesWithoutFullScan \
  TestKeySamplingEstimatesLiveKeysAndOldVersions)

# The longest simulations, and the longest tests with several members in one process. make test runs them only with RACE=1, as CI
# does, or if ARGS selects them with -run.
SLOW := $(call any_of,TestRestoresAreExactOverASimulatedMonth TestOverloadedShardSpreadsQuicklyAndReturns \
  TestTwoHundredUnequalMembersSettleUnderShiftingOverload TestListedMemberRecoversIfItsSuccessorIsLost \
  TestEmptyBootDoesNotOutdateTheRealDirectories TestClusterRejectsOldMembersAfterCompatibilityLevelRises \
  TestKeyChangedTwiceInOneRevisionSurvivesSplitAndMerge TestRemovedMemberStaysListedWhileItHasTheOnlyCopy \
  TestLearnerIsPromotedOnlyWithItsData TestMemberWithHighestIDCanBeReplaced TestEveryMemberServesTxnsWithLargeResponses \
  TestLargeDeletesBehaveLikeOrdinaryDeletes TestCorruptionNeverLosesEntriesSilently)

.PHONY: test test-units test-firstday test-choice
test: $(if $(RACE),gcc build,go) ## Run the unit tests and the README's commands. RACE=1 adds slow tests and the race detector, which needs gcc.
ifdef RACE
	$(MAKE) test-units
	$(MAKE) -j2 -o build test-firstday test-choice
else
	go build -buildvcs=false -ldflags '-s -w $(LDFLAGS)' -o .tools/test/ ./cmd/kvd ./cmd/kvctl
	$(MAKE) -j2 -o build TEST_BINARIES=.tools/test GUIDES='-run Readme' test-units test-firstday

# Most of the first run goes to the compiler and the linker. The binaries get the tag of the unit tests, so that each package is
# compiled only once. Both tools use less CPU time without debug information and inlining, on one thread, and with little garbage
# collection. Dependencies keep their flags, so that those compiled by make build are reused.
test: GOFLAGS += -tags=kvd_invariants '-gcflags=$(MODULE)/...=-dwarf=false -l' '-toolexec=env GOMAXPROCS=1 GOGC=off GOMEMLIMIT=1GiB'
endif

# go vet is left to make lint, and randomized tests run fewer rounds unless RACE=1. Parallel tests mostly wait for
# their clusters, not for the CPU, so an additional package runs at the same time unless RACE=1. The tag enables the
# assertions of internal/invariants without recompiling Pebble.
UNIT_FLAGS = $(if $(RACE),-race,-short -p $$(($$(getconf _NPROCESSORS_ONLN) + 1))) \
  $(if $(findstring -run,$(ARGS)),,-skip '$(BULK)$(if $(RACE),,|$(SLOW))')
test-units:
	$(if $(RACE),CGO_ENABLED=1) go test -vet=off -tags kvd_invariants -parallel 4 $(UNIT_FLAGS) -timeout 20m $(ARGS) $(UNITS)

# The kubeadm guide's test builds etcd, so test-others runs it.
test-firstday: build
	$(CLUSTER_ENV) go test -vet=off -count=1 -timeout 5m -skip Kubeadm $(GUIDES) $(ARGS) ./tests/firstday

test-choice: build
	$(CLUSTER_ENV) go test -vet=off -count=1 -timeout 5m $(ARGS) ./tests/e2e -run '$(CHOICE)'

.PHONY: test-long test-rounds test-clusters test-e2e test-e2e-main test-e2e-features test-faults test-others
test-long: test-rounds ## Run the tests that make test RACE=1 leaves out, including comparisons with etcd and fault injection.
	$(MAKE) -j2 test-clusters

# The tests and random rounds that are too slow for the race detector. The tag enables Pebble's assertions, as the detector
# does. These tests only compute and have no time limits, so they can run at a low priority.
test-rounds:
	go test -timeout 1h -tags invariants -run '$(BULK)|ReferenceModel' ./mvcc -args -rapid.checks=15
	go test -timeout 1h -tags invariants -run 'ReferenceModel|ThroughCrashes|CorruptionNeverLoses' ./multiraft/logstore
	go test -timeout 1h -run 'ReferenceModel|SimulatedMonth' ./mvcc ./feature/archive/archiver
	go test -timeout 1h -run TenantMembers ./tests/sim -args -tenants=5000

# With -j2, tests/e2e runs next to one other package at a time. It takes as long as all of them together.
test-clusters: test-e2e-main test-e2e-features test-faults test-others

test-e2e:
	$(MAKE) -j2 test-e2e-main test-e2e-features

test-e2e-main: build
	$(CLUSTER_ENV) go test -count=1 -timeout 25m ./tests/e2e -skip '$(CHOICE)'

test-e2e-features: build
	$(CLUSTER_ENV) go test -count=1 -p 1 -timeout 25m $$(go list ./tests/e2e/... | grep -v '/e2e$$') ./tests/migrate

test-faults: build
	$(CLUSTER_ENV) go test -count=1 -timeout 12m ./tests/chaos
	$(CLUSTER_ENV) go test -count=1 -timeout 10m ./tests/damage

test-others: build
	cd tests/bench && go test .
	cd tests/etcd && go test .
	cd packaging/monitoring && go test .
	cd tests/backup && $(CLUSTER_ENV) go test -count=1 .
	$(CLUSTER_ENV) go test -count=1 ./tests/firstday -run Kubeadm

.PHONY: test-power-loss
test-power-loss: build ## Cut the power of members on loop devices, and check that no acknowledged write is lost. Needs root.
	tests/powerloss/machine.sh
	$(CLUSTER_ENV) KVD_TEST_POWER_LOSS=1 go test -count=1 -timeout 5m -exec 'unshare --mount' ./tests/powerloss $(ARGS)

# An S3 server, from conda-forge.
SEAWEEDFS := .tools/seaweedfs/bin/weed

$(SEAWEEDFS):
	@command -v micromamba >/dev/null || { echo 'This test needs micromamba, or $@: https://github.com/seaweedfs/seaweedfs/releases' >&2; exit 1; }
	micromamba create -y -q -p .tools/seaweedfs -c conda-forge seaweedfs

.PHONY: test-console
test-console: build $(WEB) $(SEAWEEDFS) ## Test the console in a browser against real clusters. Needs Node, npm, chromium and micromamba.
	$(CLUSTER_ENV) KVD_TEST_SEAWEEDFS=$(CURDIR)/$(SEAWEEDFS) go test -count=1 -timeout 10m ./tests/console

# The npm package etcd3, and the tools that check its tests.
ETCD3 := tests/clients/etcd3/node_modules/.package-lock.json

$(ETCD3): tests/clients/etcd3/package.json tests/clients/etcd3/package-lock.json
	cd tests/clients/etcd3 && npm ci --ignore-scripts
	@touch $@

.PHONY: test-clients
test-clients: export KVD_TEST_ETCDS := $(CURDIR)/.tools/etcd
test-clients: build .tools/etcd/3.7/etcd $(ETCD3) ## Compare kvd's responses with etcd's, also through nginx, and run npm's etcd3. Needs nginx, Node and npm.
	cd tests/clients/etcd3 && npm run --silent check
	$(CLUSTER_ENV) go test -count=1 -parallel 4 -timeout 5m ./tests/clients $(ARGS)

.PHONY: test-archive
test-archive: build $(SEAWEEDFS) ## Test the continuous backup against a real S3 server on loopback.
	$(CLUSTER_ENV) KVD_TEST_SEAWEEDFS=$(CURDIR)/$(SEAWEEDFS) go test -count=1 -timeout 5m ./tests/archive

.PHONY: test-kubernetes
test-kubernetes: export KVD_TEST_ETCDS := $(CURDIR)/.tools/etcd
test-kubernetes: build .tools/etcd/3.6/etcd ## Migrate and convert a Kubernetes API server's etcd to kvd while its informers run.
	cd tests/kubernetes && $(CLUSTER_ENV) go test -count=1 -timeout 5m .

# The kvd image that the test's pods run.
.PHONY: kubernetes-image
kubernetes-image:
	$(MAKE) DIST=.tools/kubernetes/images RELEASE=v0.0.1 image-$(shell go env GOHOSTARCH)

.PHONY: test-kubernetes-real
test-kubernetes-real: build kubernetes-image ## Test the Helm chart in a local Kubernetes under steady writes. Needs root, containerd and podman.
	go test -c -o .tools/kubernetes/chart.test ./tests/chart
	KVD_TEST_CHART=$(CURDIR)/packaging/helm/kvd tests/chart/node.sh .tools/kubernetes/chart.test -test.v -test.parallel 3 -test.timeout 9m $(ARGS)

.PHONY: test-kubeadm
test-kubeadm: export KVD_TEST_ETCDS := $(CURDIR)/.tools/etcd
test-kubeadm: build .tools/etcd/3.6/etcd ## Replace etcd under real kubeadm, back up, upgrade, restore and go back. Needs root and containerd.
	go test -c -o .tools/kubernetes/kubeadm.test ./tests/kubeadm
	KVD_NODE_FIRST=$(CURDIR)/tests/kubeadm/first.sh tests/chart/node.sh .tools/kubernetes/kubeadm.test -test.v -test.timeout 10m

# The flags match those of make test RACE=1, so both use the same compiled packages.
.PHONY: build-race
build-race: LDFLAGS += -X $(MODULE)/internal/invariants.stalls=on
build-race: gcc
	CGO_ENABLED=1 $(GOBUILD) -race -tags kvd_invariants -o .tools/race/ ./cmd/kvd ./cmd/kvctl

.PHONY: stress
stress: build-race ## Run competing clients against members with the race detector: four fixed mixes, then random ones for DURATION.
	KVD_TEST_RACE_BIN=$(CURDIR)/.tools/race/kvd go test -count=1 -v -timeout 0 ./tests/chaos -run '^TestStress$$' -args -duration=$(DURATION) $(ARGS)

.PHONY: test-race
test-race: build-race ## Run the end-to-end tests against members built with the race detector (slow).
	KVD_TEST_BIN=$(CURDIR)/.tools/race/kvd KVD_TEST_KVCTL=$(CURDIR)/.tools/race/kvctl \
	  CGO_ENABLED=1 go test -race -count=1 -timeout 40m ./tests/e2e/... ./tests/migrate

# The last release is the only one that a rolling upgrade can start from. It is built from the repository's history.
LAST_RELEASE := $(shell cat tests/upgrade/released.txt)

.tools/released/%/kvd:
	@git cat-file -e $*^{commit} || { echo "commit $* is not in this clone: it needs the whole history"; exit 1; }
	rm -rf $(@D) && mkdir -p $(@D)/source
	git archive $* | tar -x -C $(@D)/source
	cd $(@D)/source && go build -trimpath -buildvcs=false -ldflags '-s -w -X $(MODULE)/version.Version=$* -X $(MODULE)/version.Commit=$*' -o .. ./cmd/kvctl ./cmd/kvd
	rm -rf $(@D)/source

UPGRADE_ENV := $(CLUSTER_ENV) KVD_TEST_RELEASED=$(CURDIR)/.tools/released

.PHONY: test-upgrade released-newest test-promised test-roll test-rolls test-operator
test-upgrade: test-promised test-roll test-rolls test-operator ## Test the rolling upgrade from the last release, its rollback, and the data that releases wrote.

released-newest: .tools/released/$(LAST_RELEASE)/kvd

# Checks that the current build stays compatible with the interfaces of the last release.
test-promised: build $(TOOLS)/buf
	git archive $(LAST_RELEASE):proto | (cd proto && ../$(TOOLS)/buf breaking --against "-#format=tar")
	$(CLUSTER_ENV) go test -count=1 -timeout 5m ./tests/promised

ROLL := ^Test(Roll|Stored)$$

# The rolling upgrade from the last release, and then the stored data of all levels, whose tests mostly wait.
test-roll: build released-newest
	$(UPGRADE_ENV) go test -count=1 -parallel 6 -timeout 10m ./tests/upgrade -run '$(ROLL)'

# The other tests of upgrades and rolling restarts.
test-rolls: build released-newest
	$(UPGRADE_ENV) go test -count=1 -timeout 5m ./tests/promised -run '^TestReleased$$'
	$(UPGRADE_ENV) go test -count=1 -timeout 15m ./tests/upgrade -skip '$(ROLL)'

test-operator: build released-newest
	$(UPGRADE_ENV) go test -count=1 -timeout 10m ./tests/operator

.PHONY: promised
promised: released-newest ## Record the interfaces of the last release. Run it after changing tests/upgrade/released.txt.
	$(UPGRADE_ENV) go test -count=1 -timeout 5m ./tests/promised -run '^TestReleased$$' -update

.PHONY: released-data
released-data: .tools/released/$(COMMIT)/kvd ## Save data directories and backups of a release for upgrade tests, e.g. COMMIT=b92cf3ee LEVEL=10.
	$(UPGRADE_ENV) go test -count=1 ./tests/upgrade -v -run '^TestWrite' $(ARGS) -args -level=$(LEVEL) -commit=$(COMMIT)

.PHONY: soak
DURATION ?= 10m
soak: build ## Inject random faults for DURATION. ARGS='-seed N -v' repeats one round.
	$(MEASURE) soak -duration $(DURATION) $(ARGS)

.PHONY: operator
operator: build released-newest ## Simulate an operator who follows only the tools' advice, for DURATION. ARGS='-seed=N' repeats one round.
	$(UPGRADE_ENV) go test -count=1 -v -timeout 0 ./tests/operator -args -duration=$(DURATION) $(ARGS)

.PHONY: sim
sim: ## Simulate the scheduler and the sequencer with 200 members and 100,000 shards; writes tests/sim/results.
	cd tests/sim/report && go run -buildvcs=false . $(ARGS)

.PHONY: test-all
test-all: ## Run every check, including those that CI runs only when their files change. Needs root.
	.ci/run all

.PHONY: cross
cross: go ## Check that kvd and kvctl compile for macOS on amd64 and arm64.
	for arch in amd64 arm64; do \
	  CGO_ENABLED=0 GOOS=darwin GOARCH=$$arch go build -buildvcs=false -gcflags='all=-N -l -dwarf=false' -o .tools/darwin-$$arch/ ./cmd/kvd ./cmd/kvctl; done

.PHONY: model
model: ## Check the protocol models in tests/model and their mutations. Needs spin.
	tests/model/check.sh

.PHONY: fuzz
fuzz: ## Run every fuzz target for FUZZTIME, or only those of some directories, e.g. PACKAGES='mvcc shard'.
	tools/fuzz.sh $(FUZZTIME) $(PACKAGES)

VET_MODULES := . tests/bench tests/etcd tests/backup tests/kubernetes tests/sim/report packaging/monitoring

.PHONY: lint
lint: $(TOOLS)/staticcheck $(TOOLS)/buf ## Run gofmt, go vet, staticcheck, buf lint and this repository's own rules.
	@unformatted="$$(git ls-files -z --cached --others --exclude-standard -- '*.go' | xargs -0 -r gofmt -l)"; \
	  if [ -n "$$unformatted" ]; then echo "not formatted by gofmt:"; echo "$$unformatted"; exit 1; fi
	cd proto && ../$(TOOLS)/buf lint
	for module in $(filter-out $(SKIP_VET),$(VET_MODULES)); do go -C $$module vet ./...; done
	$(TOOLS)/staticcheck ./...
	go test -count=1 ./internal/lint

.PHONY: generate
generate: $(TOOLS)/buf $(TOOLS)/protoc-gen-go $(TOOLS)/protoc-gen-go-grpc ## Regenerate protobuf code, the reference pages, the dashboard and the console bundle.
	cd proto && ../$(TOOLS)/buf generate
	go test -count=1 ./config ./cmd/kvctl ./placement/clusterstate -run '^Test(ConfigurationDocMatchesFlagTable|ReferencePage|SettingsPage)$$' -update
	cd packaging/monitoring && go run .
	$(MAKE) console

$(WEB): console/web/package.json console/web/package-lock.json
	cd console/web && npm ci --ignore-scripts --no-audit --no-fund
	@touch $@

.PHONY: console
console: $(WEB) ## Type-check, test and bundle the console's front end into console/dist. Needs Node and npm.
	cd console/web && npm run --silent check && npm test --silent && npm run --silent build

.PHONY: kubernetes
kubernetes: ## Regenerate the console's Kubernetes type descriptions. Run make console afterward.
	cd console/kubernetes && go run -buildvcs=false .

.PHONY: tools
tools: $(TOOLS)/buf $(TOOLS)/protoc-gen-go $(TOOLS)/protoc-gen-go-grpc $(TOOLS)/staticcheck ## Build the pinned tools.

$(TOOLS)/buf: PKG := github.com/bufbuild/buf/cmd/buf
$(TOOLS)/protoc-gen-go-grpc: PKG := google.golang.org/grpc/cmd/protoc-gen-go-grpc
$(TOOLS)/staticcheck: PKG := honnef.co/go/tools/cmd/staticcheck

$(TOOLS)/%: tools/go.mod tools/go.sum
	@mkdir -p $(TOOLS)
	go -C tools build -trimpath -buildvcs=false -o ../$@ $(PKG)
	@touch $@

# The generator has the version of kvd's protobuf library. tools/go.mod has buf's, which can be a prerelease.
$(TOOLS)/protoc-gen-go: go.mod
	go build -buildvcs=false -o $@ google.golang.org/protobuf/cmd/protoc-gen-go
	@touch $@

include tools/etcd.mk
include packaging/release.mk
include tests/benchmarks.mk
include tests/simulation/simulate.mk

.PHONY: clean
clean: ## Remove build output. Data directories are kept.
	rm -rf bin dist .tools .bench .demo
