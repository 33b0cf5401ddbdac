# kvd needs Go, nothing else: every other tool is a Go module, pinned in tools/go.mod and built into .tools/bin. The race
# detector needs gcc as well. Who changes the console needs Node and npm for `make generate`, whose result is committed.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := build
MAKEFLAGS += --no-print-directory

MODULE  := github.com/kvd-io/kvd
VERSION := $(shell git describe --tags --always --dirty 2>/dev/null || echo v0.0.0-dev)
COMMIT  := $(shell git rev-parse HEAD 2>/dev/null || echo unknown)
LDFLAGS := -X $(MODULE)/version.Version=$(VERSION) -X $(MODULE)/version.Commit=$(COMMIT)
# The commit is stamped above; Go's own stamp would need git to trust the directory's owner. The flags
# are such that `go test` takes the same compiled packages.
GOBUILD := go build -buildvcs=false -ldflags '$(LDFLAGS)'

TOOLS   := .tools/bin
# The packages of the console's front end, as npm installed them.
WEB     := console/web/node_modules/.package-lock.json
FUZZTIME ?= 10s
# A C compiler without the headers of the C library is none.
COMPILES_C := $(shell $$(go env CC 2>/dev/null) -include stdlib.h -x c -fsyntax-only /dev/null 2>/dev/null && echo yes)
ifndef COMPILES_C
export CGO_ENABLED := 0
endif
# Passed on to make test, to the demo and to the benchmarks, e.g. make bench ARGS='-members 3 -pairs 5'.
ARGS    ?=

.PHONY: help
help: ## Show the targets.
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 16

.PHONY: go
go:
	@version=$$(go version) && [[ "$$version" =~ go1\.(2[1-9]|[3-9][0-9]) ]] || { \
	  echo "kvd needs Go 1.21 or newer, which fetches the release that go.mod names; there is $${version:-none}. See https://go.dev/dl" >&2; exit 1; }

.PHONY: gcc
gcc:
	@[ -n "$(COMPILES_C)" ] || { echo 'The race detector needs a C compiler and the headers of the C library (Debian: apt install gcc libc6-dev).' >&2; exit 1; }

.PHONY: build
build: go ## Build bin/kvd and bin/kvctl.
	$(GOBUILD) -o bin/ ./cmd/kvd ./cmd/kvctl

# Where the data of earlier clones lies, it is used on.
RUN_DATA := $(firstword $(wildcard default.kvd) default.etcd)

.PHONY: run
run: build ## Build and start a single member on 127.0.0.1:2379, data in ./default.etcd.
	@printf '%s\n' '' 'Once it serves, type into another terminal:' '' \
	  '  bin/kvctl put hello world' '  bin/kvctl get hello' '  bin/kvctl status' '' \
	  'See it in a browser: http://127.0.0.1:2379/console/' '' 'Ctrl-C ends it.' ''
	@exec bin/kvd --data-dir $(RUN_DATA) \
	  --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
	  --listen-peer-urls http://127.0.0.1:2380 --initial-advertise-peer-urls http://127.0.0.1:2380 \
	  --initial-cluster default=http://127.0.0.1:2380 $(ARGS)

.PHONY: demo
demo: build ## Three members, real data, splits under load, one kill -9; checks what it shows.
	go run -buildvcs=false ./tests/demo $(ARGS)

.PHONY: bench
bench: build ## Compare with etcd and with an empty gRPC server on this machine.
	cd tests/bench && go run -buildvcs=false . $(ARGS)

.PHONY: bench-scale
bench-scale: build ## What more members bring: CPU of each request with 3, 6 and 9 of them, for stock clients and those that ask the owner.
	cd tests/bench && go run -buildvcs=false . -systems kvd -members 3,6,9 -shards-per-member 2 -spread -client stock,direct \
	  -cells get,put -clients 1000 -pairs 3 $(ARGS)

.PHONY: bench-kubernetes
bench-kubernetes: build ## How many nodes of a simulated Kubernetes a store carries, and the cores that they take, beside etcd; ten minutes.
	cd tests/bench && go run -buildvcs=false . -systems etcd,kvd -cells kubernetes -members 3 -shards 1 -warmup 3 -seconds 20 -pairs 3 $(ARGS)

.PHONY: bench-snapshot
bench-snapshot: build ## Compare saving and restoring snapshots with etcd, e.g. make bench-snapshot ARGS='-snapshot-keys 100000 -pairs 3'.
	cd tests/bench && go run -buildvcs=false . -cells snapshot -members 1 -shards 1,8 -seconds 5 $(ARGS)

.PHONY: bench-leases
bench-leases: build ## Ten thousand leases that end at once: none early, none much late, what writes see of it.
	go run -buildvcs=false ./tests/leases $(ARGS)

.PHONY: test-etcd
test-etcd: build ## etcd's own tests against kvd, e.g. make test-etcd ARGS='-mode split -run TestKV'.
	cd tests/etcd && go run -buildvcs=false . $(ARGS)

# These tests mostly wait, so the further modes run beside the first where the machine allows it.
ETCD_GATE := E2E_TEST_MINIMAL=true go -C tests/etcd run -buildvcs=false . -tries 4 -lenient
ETCD_GATE_BESIDE := $(ETCD_GATE) -apart -dir ../../bin/etcd-suite-beside

.PHONY: test-etcd-gate etcd-gate-first etcd-gate-further
test-etcd-gate: build ## etcd's own tests within about a quarter of an hour, or ten minutes as root; for slow machines too.
	$(MAKE) -j2 etcd-gate-first etcd-gate-further

etcd-gate-first:
	$(ETCD_GATE) -mode one -budget 9m

etcd-gate-further:
	$(ETCD_GATE_BESIDE) -mode split -half -budget 7m
	$(ETCD_GATE_BESIDE) -mode tenant -run '^Test(Alarm|AuthTxn|Compact|KVGet|LeaseGrantRevoke|TxnSucc|Watch)$$' -budget 2m

# Tests of whole clusters run the binaries of `make build`.
CLUSTER_ENV := KVD_TEST_BIN=$(CURDIR)/bin/kvd KVD_TEST_KVCTL=$(CURDIR)/bin/kvctl

# Packages whose tests need no cluster of processes.
UNITS ?= $$(go list ./... | grep -vE '^$(MODULE)/(tests/chaos|tests/console|tests/damage|tests/e2e|tests/firstday|tests/promised|tests/upgrade|internal/lint|packaging)')
# The tests of tests/e2e that make test has; make test-long has the others.
CHOICE := ^TestSurface$$/^ManyShards$$

# A verdict should not take long: make lint has go vet, and random tests have fewer rounds unless RACE=1. Tests
# that run side by side mostly wait for their clusters, not for the processor.
.PHONY: test
test: $(if $(RACE),gcc) build ## Whether all is well with this clone: unit tests, and some whole clusters. RACE=1 adds the race detector, which needs gcc.
	go test -vet=off -parallel 4 $(if $(RACE),-race,-short) -timeout 20m $(ARGS) $(UNITS)
	$(CLUSTER_ENV) go test -vet=off -count=1 -timeout 5m $(ARGS) ./tests/firstday
	$(CLUSTER_ENV) go test -vet=off -count=1 -timeout 5m $(ARGS) ./tests/e2e -run '$(CHOICE)'

.PHONY: test-long test-others test-e2e test-faults
test-long: test-others test-e2e test-faults ## What make test RACE=1 leaves out: all other tests of whole clusters, beside etcd and with faults.

test-others: build
	go test -run Twin ./mvcc # with the race detector these have fewer rounds
	go test -run 'Twin|ThroughCrashes' ./multiraft/logstore
	go test -run Seats ./tests/sim -args -tenants=5000
	cd tests/bench && go test .
	cd tests/etcd && go test .
	cd packaging/monitoring && go test .
	cd tests/backup && $(CLUSTER_ENV) go test -count=1 .

test-e2e: build
	$(CLUSTER_ENV) go test -count=1 -timeout 25m ./tests/e2e/... -skip '$(CHOICE)'

test-faults: build
	$(CLUSTER_ENV) go test -count=1 -timeout 12m ./tests/chaos
	$(CLUSTER_ENV) go test -count=1 -timeout 10m ./tests/damage

.PHONY: test-console
test-console: build $(WEB) ## The console in a real browser, on real clusters; needs Node, npm and chromium.
	$(CLUSTER_ENV) go test -count=1 -timeout 5m ./tests/console

# An S3 server, from conda-forge.
SEAWEEDFS := .tools/seaweedfs/bin/weed

$(SEAWEEDFS):
	@command -v micromamba >/dev/null || { echo 'test-archive needs micromamba, or $@: https://github.com/seaweedfs/seaweedfs/releases' >&2; exit 1; }
	micromamba create -y -q -p .tools/seaweedfs -c conda-forge seaweedfs

.PHONY: test-archive
test-archive: build $(SEAWEEDFS) ## The continuous backup on a real S3 server, on loopback.
	$(CLUSTER_ENV) KVD_TEST_SEAWEEDFS=$(CURDIR)/$(SEAWEEDFS) go test -count=1 -timeout 5m ./tests/archive

.PHONY: test-kubernetes
test-kubernetes: build ## A Kubernetes API server's storage keeps its informers while its etcd is moved to kvd.
	cd tests/kubernetes && $(CLUSTER_ENV) go test -count=1 -timeout 5m .

# The image that pods of the test run.
.PHONY: kubernetes-image
kubernetes-image:
	$(MAKE) DIST=.tools/kubernetes/images RELEASE=v0.0.1 image-$(shell go env GOHOSTARCH)

.PHONY: test-kubernetes-real
test-kubernetes-real: build kubernetes-image ## The Helm chart in a real Kubernetes on this machine, under steady writes. Needs root, containerd, podman.
	go test -c -o .tools/kubernetes/chart.test ./tests/chart
	KVD_TEST_CHART=$(CURDIR)/packaging/helm/kvd tests/chart/node.sh .tools/kubernetes/chart.test -test.v -test.parallel 5 -test.timeout 9m $(ARGS)

.PHONY: test-race
test-race: gcc ## The tests of whole clusters with members that have the race detector. Slow.
	CGO_ENABLED=1 go build -race -buildvcs=false -ldflags '$(LDFLAGS)' -o .tools/race/ ./cmd/kvd ./cmd/kvctl
	KVD_TEST_BIN=$(CURDIR)/.tools/race/kvd KVD_TEST_KVCTL=$(CURDIR)/.tools/race/kvctl \
	  go test -race -count=1 -timeout 40m ./tests/e2e/...

# Builds of released commits, made from the repository's history.
RELEASED := $(addprefix .tools/released/,$(addsuffix /kvd,$(shell cat tests/upgrade/released.txt)))

.tools/released/%/kvd:
	@git cat-file -e $*^{commit} || { echo "commit $* is not in this clone: it needs the whole history"; exit 1; }
	rm -rf $(@D) && mkdir -p $(@D)/source
	git archive $* | tar -x -C $(@D)/source
	cd $(@D)/source && go build -trimpath -buildvcs=false -ldflags '-X $(MODULE)/version.Version=$* -X $(MODULE)/version.Commit=$*' -o .. ./cmd/kvctl ./cmd/kvd
	rm -rf $(@D)/source

UPGRADE_ENV := $(CLUSTER_ENV) KVD_TEST_RELEASED=$(CURDIR)/.tools/released

.PHONY: test-upgrade released test-promised test-rolls test-operator
test-upgrade: test-promised test-rolls test-operator ## Members of released builds beside today's, up, down and up again; data that they wrote.

released: $(RELEASED)

test-promised: build released $(TOOLS)/buf
	cd proto && for released in $$(cat ../tests/upgrade/released.txt); do \
	  git -C .. archive $$released:proto | ../$(TOOLS)/buf breaking --against "-#format=tar"; done
	$(UPGRADE_ENV) go test -count=1 -timeout 5m ./tests/promised

test-rolls: build released
	$(UPGRADE_ENV) go test -count=1 -timeout 20m ./tests/upgrade

test-operator: build released
	$(OPERATOR_ENV) go test -count=1 -timeout 10m ./tests/operator

.PHONY: promised
promised: $(RELEASED) ## Write down what released commits promise; due when tests/upgrade/released.txt got a line.
	$(UPGRADE_ENV) go test -count=1 -timeout 5m ./tests/promised -update

.PHONY: released-data
released-data: .tools/released/$(COMMIT)/kvd ## Keep a data directory of a released build, e.g. make released-data COMMIT=bce0bf1 NAME=level-0 LEVEL=0.
	$(UPGRADE_ENV) go test -count=1 ./tests/upgrade -run TestWriteStored -args -write=$(NAME) -level=$(LEVEL) -commit=$(COMMIT)

.PHONY: soak
DURATION ?= 10m
soak: build ## Rounds of faults with fresh seeds for DURATION; make soak ARGS='-seed N -v' does one again.
	go run -buildvcs=false ./tests/soak -duration $(DURATION) $(ARGS)

# A released build without tenants, from which some of the operator's rounds begin.
FORMER := .tools/released/12144ee/kvd
OPERATOR_ENV := $(CLUSTER_ENV) KVD_TEST_FORMER=$(CURDIR)/$(FORMER)

.PHONY: operator
operator: build $(FORMER) ## An operator who knows only what tools say, for DURATION; make operator ARGS='-seed=N' plays a round again.
	$(OPERATOR_ENV) go test -count=1 -v -timeout 0 ./tests/operator -args -duration=$(DURATION) $(ARGS)

.PHONY: bystanders
bystanders: build ## What transactions that hang do to everybody else, as ratios.
	go run -buildvcs=false ./tests/bystanders $(ARGS)

.PHONY: sim
sim: ## Play the scheduler and the sequencer with 200 members and 100,000 shards; writes tests/sim/results.
	cd tests/sim/report && go run -buildvcs=false . $(ARGS)

.PHONY: shards-1000
shards-1000: build ## A thousand shards on three members: start-up, memory, descriptors, idle CPU, and that all works.
	go run -buildvcs=false ./tests/manyshards $(ARGS)

.PHONY: tenants-1000
tenants-1000: build ## A thousand tenants on three members: create, memory, descriptors, idle CPU, a loud neighbour, restarts.
	go run -buildvcs=false ./tests/manytenants $(ARGS)

.PHONY: bigstore
bigstore: build ## A store of 5 GiB that the scheduler cuts into shards while it grows and is used; takes up to 40 GB of disk for a quarter of an hour.
	go run -buildvcs=false ./tests/bigstore $(ARGS)

.PHONY: operations
operations: build ## 100 splits, 50 merges, 100 transfers, 50 moves and a rolling restart under a steady load; fails on any error and any wait above a second.
	go run -buildvcs=false ./tests/operations $(ARGS)

.PHONY: model
model: ## Check the models of tests/model and their mutations; needs spin.
	tests/model/check.sh

.PHONY: fuzz
fuzz: ## Run every fuzz target for FUZZTIME.
	tools/fuzz.sh $(FUZZTIME)

.PHONY: lint
lint: $(TOOLS)/staticcheck $(TOOLS)/buf ## Formatting, vet, staticcheck, the rules of this repository.
	@unformatted="$$(git ls-files -z --cached --others --exclude-standard -- '*.go' | xargs -0 -r gofmt -l)"; \
	  if [ -n "$$unformatted" ]; then echo "not formatted by gofmt:"; echo "$$unformatted"; exit 1; fi
	cd proto && ../$(TOOLS)/buf lint
	go vet ./...
	cd tests/bench && go vet ./...
	cd tests/etcd && go vet ./...
	cd tests/backup && go vet ./...
	cd tests/kubernetes && go vet ./...
	cd tests/sim/report && go vet ./...
	cd packaging/monitoring && go vet ./...
	$(TOOLS)/staticcheck $$(go list ./... | grep -v /tests/promised/programs) # which uses what is deprecated on purpose
	go test -count=1 ./internal/lint

.PHONY: generate
generate: $(TOOLS)/buf $(TOOLS)/protoc-gen-go $(TOOLS)/protoc-gen-go-grpc ## Generate Go from proto/, the page of flags, and the dashboard.
	cd proto && ../$(TOOLS)/buf generate
	go test -count=1 ./server/config -run '^TestConfigurationPage$$' -update
	cd packaging/monitoring && go run .
	$(MAKE) console

$(WEB): console/web/package.json console/web/package-lock.json
	cd console/web && npm ci --ignore-scripts --no-audit --no-fund
	@touch $@

.PHONY: console
console: $(WEB) ## Check and test the console's front end, and bundle it into console/dist; needs Node and npm.
	cd console/web && npm run --silent check && npm test --silent && npm run --silent build

.PHONY: kubernetes
kubernetes: ## Write what the console knows of Kubernetes' objects, from the published types; then make console.
	cd console/kubernetes && go run -buildvcs=false .

.PHONY: tools
tools: $(TOOLS)/buf $(TOOLS)/protoc-gen-go $(TOOLS)/protoc-gen-go-grpc $(TOOLS)/staticcheck ## Build the pinned tools.

$(TOOLS)/buf: PKG := github.com/bufbuild/buf/cmd/buf
$(TOOLS)/protoc-gen-go: PKG := google.golang.org/protobuf/cmd/protoc-gen-go
$(TOOLS)/protoc-gen-go-grpc: PKG := google.golang.org/grpc/cmd/protoc-gen-go-grpc
$(TOOLS)/staticcheck: PKG := honnef.co/go/tools/cmd/staticcheck

$(TOOLS)/%: tools/go.mod tools/go.sum
	@mkdir -p $(TOOLS)
	go -C tools build -trimpath -buildvcs=false -o ../$@ $(PKG)
	@touch $@

include packaging/release.mk

.PHONY: clean
clean: ## Remove what was built. Data directories stay.
	rm -rf bin dist .tools .bench .demo
