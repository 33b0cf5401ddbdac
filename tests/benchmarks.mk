# Benchmarks and measurements. See tests/README.md.

.PHONY: bench
bench: build ## Benchmark kvd against etcd and an empty gRPC server on this machine.
	cd tests/bench && go run -buildvcs=false . $(ARGS)

.PHONY: bench-gate
bench-gate: build ## Fail if kvd is below one of its performance floors (25 minutes on an idle machine). Needs strace.
	cd tests/bench && go run -buildvcs=false . -floors $(ARGS)

# Benchmark results record the last commit that changed the programs. A commit of docs or tests then yields the same
# binary, and an interrupted run can continue.
PROGRAMS := '*.go' go.mod console/dist ':!*_test.go' ':!tests'
MEASURED  = $(shell git log -1 --format=%H -- $(PROGRAMS))

.PHONY: figures figures-render
figures: LDFLAGS = -s -w -X $(MODULE)/version.Version=$(MEASURED) -X $(MODULE)/version.Commit=$(MEASURED)
figures: build ## Run bench-gate and more, and generate the tables of docs/performance.md and the README's chart (30 minutes).
	@[ -z "$$(git status --porcelain -- $(PROGRAMS))" ] || { echo 'The figures name a commit, so commit your changes first.' >&2; exit 1; }
	cd tests/bench && go run -buildvcs=false . -figures $(ARGS)

figures-render: ## Generate those tables and the chart from the saved results, without measuring.
	cd tests/bench && go run -buildvcs=false . -render $(ARGS)

.PHONY: bench-conditions
bench-conditions: build ## Benchmark with 2 ms round trips and syncs, with five members, and with TLS and authentication. Needs strace.
	cd tests/bench; for conditions in '-cloud -retries 0 -members 3' '-members 5' '-secure -members 3'; do \
	  go run -buildvcs=false . -systems etcd,kvd -cells get,put,put-hot,put-zipf,txn-far2 -clients 1,100 -shards 1,8 -pairs 3 $$conditions $(ARGS); done

.PHONY: bench-scale
bench-scale: LDFLAGS = -s -w -X $(MODULE)/version.Version=$(MEASURED) -X $(MODULE)/version.Commit=$(MEASURED)
bench-scale: build ## Measure the throughput of 3 to 9 emulated machines next to etcd (3 hours; ARGS=-h shows how to run less). Needs root.
	@[ "$$(uname)" = Linux ] || { echo 'bench-scale needs Linux, because it emulates machines with cgroups.' >&2; exit 1; }
	cd tests/bench && go run -buildvcs=false . scale $(ARGS)

.PHONY: bench-direct
bench-direct: build ## Measure CPU per request with 3, 6 and 9 members, for stock clients and for package direct.
	cd tests/bench && go run -buildvcs=false . -systems kvd -members 3,6,9 -shards-per-member 2 -spread -client stock,direct \
	  -cells get,put -clients 1000 -pairs 3 $(ARGS)

.PHONY: bench-kubernetes
bench-kubernetes: build ## Measure how many simulated Kubernetes nodes kvd and etcd sustain, and their CPU use (10 minutes).
	cd tests/bench && go run -buildvcs=false . -systems etcd,kvd -cells kubernetes -members 3 -shards 1 -warmup 3 -seconds 20 -pairs 3 $(ARGS)

.PHONY: bench-corners
bench-corners: build ## Time single operations of every kind next to etcd, through gRPC, JSON and kvctl (15 minutes).
	cd tests/bench && go run -buildvcs=false . -systems etcd,kvd -cells corners -members 3 -shards 1 -pairs 3 $(ARGS)

.PHONY: bench-snapshot
bench-snapshot: build ## Benchmark snapshot save and restore against etcd, e.g. ARGS='-snapshot-keys 100000 -pairs 3'.
	cd tests/bench && go run -buildvcs=false . -cells snapshot -members 1 -shards 1,8 -seconds 5 $(ARGS)

.PHONY: bench-leases
bench-leases: build ## Expire 10,000 leases at once, and measure their timing and the effect on writes.
	$(MEASURE) leases $(ARGS)

.PHONY: bystanders
bystanders: build ## Measure how stalled transactions slow down other requests.
	$(MEASURE) bystanders $(ARGS)

.PHONY: shards-1000
shards-1000: build ## Measure start-up time, memory, file descriptors and idle CPU with 1,000 shards on three members.
	$(MEASURE) manyshards $(ARGS)

.PHONY: tenants-1000
tenants-1000: build ## Measure resource use, a noisy neighbor and restarts with 1,000 tenants on three members.
	$(MEASURE) manytenants $(ARGS)

.PHONY: bigstore
bigstore: build ## Grow a store to 5 GB next to etcd, then list, restart, replace a member, save, restore and compact (35 GB of disk).
	cd tests/bench && go run -buildvcs=false . -cells large -members 3 $(ARGS)

.PHONY: pods
pods: build ## Write 100 GB of synthetic Kubernetes pods to one member, and measure disk space, memory and put rate.
	$(MEASURE) pods $(ARGS)

.PHONY: capacity test-capacity
capacity: build ## Write 30 GB of pods to members with 3 to 5 GB disks, replace a disk, and restore the backup. Needs root and 50 GB.
	unshare --mount $(MEASURE) capacity $(ARGS)

test-capacity:
	$(MAKE) capacity ARGS='-size 2GB -disk 500MB -rate 600'

# The etcd of the benchmark's module.
ETCD := .tools/etcd/etcd

$(ETCD): tests/bench/go.mod tests/bench/go.sum
	go -C tests/bench build -buildvcs=false -o ../../$@ go.etcd.io/etcd/server/v3
	@touch $@

.PHONY: failures test-failures
failures: build $(ETCD) ## Measure outages after each kind of failure next to etcd (2 hours). Needs root.
	$(MEASURE) failures -etcd $(ETCD) $(ARGS)

test-failures: build
	$(MEASURE) failures -members 4 -targets leader -runs 1 -window 8s $(ARGS)

.PHONY: operations
operations: build ## Run splits, merges, transfers, moves and a rolling restart under load; fail on any error or wait above 1 s.
	$(MEASURE) operations $(ARGS)

.PHONY: splits
splits: build ## Measure how long splits delay watch events.
	$(MEASURE) splits $(ARGS)
