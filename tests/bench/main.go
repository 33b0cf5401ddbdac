package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// emptyEnv is the environment variable that makes this binary run as an [emptyServer] instead of as
// the benchmark.
const emptyEnv = "KVD_BENCH_EMPTY"

type options struct {
	kvd, kvctl, etcd string
	// other is the path of a second kvd binary to measure for comparison, or empty.
	other string
	// etcdctl and etcdutl are the paths of the binaries that save and restore snapshots.
	etcdctl, etcdutl string
	dir              string
	ops              []string
	clients          []int
	conns            []int // empty means auto, see connsFor
	members          []int
	shards           []int
	shardsPerMember  int
	systems          []string
	stock, direct    bool
	spread           bool
	viaLeader        bool
	pairs, retries   int
	load             loadConfig
	sizes            []int // of values in the sizes cells
	nodes            int   // that the kubernetes cell begins with
	search           bool  // for the capacity in the kubernetes cell
	restartKeys      int   // of the list cells, too
	snapshotKeys     int
	snapshotRate     int
	large            largeOptions
	overload         overloadOptions
	steady           steadyOptions
	corners          cornerOptions
	quota            int64 // of each member, in bytes
	markdown         string
	profileDir       string
	gate             bool
	conditions
	etcdTool    string       // etcd's tools/benchmark
	memoryLimit int64        // in bytes; 0 is none
	limit       *memoryLimit // nil for none
	toolShare   float64      // of the requests in toolCommands
	floor       float64      // for the request cells; see cell.floor
	suite       suiteOptions
}

// These are the benchmarks that the -cells flag can name. All requestCells run on the same
// clusters, while each of otherCells starts its own.
var (
	requestCells = []string{"get", "range", "put", "put-hot", "put-zipf", "txn-near2", "txn-far2", "txn-near8",
		"txn-far8", "txn-hot", "watch"} // those that only read come first: the store is the same for all systems
	otherCells = []struct {
		name    string
		measure func(ctx context.Context, o *options, r *report, members int) error
	}{
		{"sizes", measureSizes},
		{"etcd-tool", measureEtcdTool},
		{"restart", measureRestart},
		{"kill", measureKill},
		{"snapshot", measureSnapshot},
		{"list", measureList},
		{"keys-only", measureKeysOnly},
		{"save", measureSave},
		{"memory", measureMemory},
		{"idle", measureIdle},
		{"kubernetes", measureKubernetes},
		{"overload", measureOverload},
		{"large", measureLarge},
		{"steady", measureSteady},
		{"corners", measureCorners},
	}
)

func cellNames() []string {
	names := slices.Clone(requestCells)
	for _, c := range otherCells {
		names = append(names, c.name)
	}
	return names
}

func main() {
	if os.Getenv(groupEnv) != "" {
		fmt.Fprintln(os.Stderr, "bench:", enterGroup(os.Args[1:]))
		os.Exit(1)
	}
	if os.Getenv(emptyEnv) != "" {
		if err := serveEmpty(os.Args[1:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	// The load generator shares the machine with the servers, so it collects garbage rarely to save
	// CPU. The memory limit applies in case a benchmark retains a lot of memory.
	debug.SetGCPercent(1000)
	debug.SetMemoryLimit(2 << 30)
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

// leastKeys is the minimum number of keys in the store. Multi-key transactions need enough distinct
// keys, but the store must stay small even with the largest value size.
const leastKeys = 100

func parseOptions(args []string) (*options, error) {
	o := &options{quota: 8 << 30}
	fs := flag.NewFlagSet("bench", flag.ContinueOnError)
	fs.StringVar(&o.kvd, "kvd", "../../bin/kvd", "kvd's `binary`")
	fs.StringVar(&o.other, "other", "", "`binary` of another build of kvd, which is measured in the same rounds as \"other\"")
	fs.StringVar(&o.kvctl, "kvctl", "../../bin/kvctl", "kvctl's `binary`")
	fs.StringVar(&o.etcd, "etcd", "", "etcd's `binary`; empty builds it from this module")
	fs.StringVar(&o.etcdctl, "etcdctl", "", "etcdctl's `binary`, for the snapshot cell; empty builds it from this module")
	fs.StringVar(&o.etcdutl, "etcdutl", "", "etcdutl's `binary`, as etcdctl's")
	fs.StringVar(&o.dir, "dir", "../../.bench", "`directory` for data and for the built etcd; put it on the disk to be measured")
	ops := fs.String("cells", "get,range,put,put-hot,put-zipf,watch,sizes,etcd-tool,restart,keys-only,save,memory,overload",
		"operations to measure, of "+strings.Join(cellNames(), ", "))
	clients := fs.String("clients", "1,100,1000", "numbers of clients")
	conns := fs.String("conns", "auto", "numbers of connections, each combined with each number of clients; auto: 1, 10, 100 for 1, 100, 1000 clients")
	members := fs.String("members", "1,3", "numbers of members")
	shards := fs.String("shards", "1,8,64", "numbers of kvd's shards")
	fs.IntVar(&o.shardsPerMember, "shards-per-member", 0, "kvd's shards for each member, in place of -shards")
	fs.BoolVar(&o.spread, "spread", false, "give each of kvd's members equally many shards to own; otherwise the owners are where kvd leaves them by itself")
	fs.BoolVar(&o.viaLeader, "via-leader", false, "connect a single client to the leader instead of a follower")
	fs.IntVar(&o.load.rate, "rate", 0, "requests a second for each member, but for watches; 0 is as many as are answered")
	client := fs.String("client", "stock", "clients of kvd: stock, direct (each request for a key or range goes to the owner of the keys), or both")
	systems := fs.String("systems", "etcd,kvd,empty", "systems to measure")
	fs.IntVar(&o.pairs, "pairs", 5, "rounds per cell")
	fs.IntVar(&o.retries, "retries", 5, "more rounds per cell, at most, in place of disturbed ones")
	seconds := fs.Float64("seconds", 2, "measured `seconds` per run")
	warmup := fs.Float64("warmup", 0.7, "`seconds` of load before that")
	fs.IntVar(&o.load.keys, "keys", 50000, "keys in the store")
	fs.IntVar(&o.load.valueBytes, "value-bytes", 256, "size of a value")
	fs.IntVar(&o.load.versions, "versions", 1, "how often each key is written before the cells of single operations are measured")
	sizes := fs.String("sizes", "256,1KB,4KB,12KB,1.4MB", "sizes of the values in the sizes cells")
	fs.IntVar(&o.nodes, "nodes", 4000, "simulated nodes that the search of the kubernetes cell begins with")
	fs.BoolVar(&o.search, "search", true, "search for the capacity in the kubernetes cell; false only compares the systems at -nodes")
	fs.IntVar(&o.restartKeys, "restart-keys", 1_000_000,
		"keys in the store in the restart and list cells; list is meant for millions, which each member of each system stores")
	fs.Func("memory-limit", "`size` of the memory that each member may use, e.g. 512MiB, "+
		"in a control group of its own; takes root or a delegated group", func(text string) (err error) {
		o.memoryLimit, err = memorySize(text)
		return err
	})
	fs.IntVar(&o.snapshotKeys, "snapshot-keys", 1_000_000, "keys in the store in the snapshot cell")
	fs.IntVar(&o.snapshotRate, "snapshot-rate", 500, "puts per second of the steady load in the snapshot cell")
	largeSize := fs.String("large-size", "5GB", "`size` of the values in the large cell, half live and half history")
	largeStepList := fs.String("large-steps", "list,restart,replace,save,restore,compact", "`steps` of the large cell after the store has grown, in this order")
	fs.Int64Var(&o.large.splitBytes, "split-bytes", 0, "`size` at which kvd splits a shard in the large cell; 0 keeps kvd's default")
	fs.StringVar(&o.markdown, "md", "", "Markdown `file` for the report")
	fs.StringVar(&o.profileDir, "cpuprofile", "",
		"`directory` for a CPU and a heap profile of every etcd and kvd member in every cell, taken in one more run after the measured ones")
	o.conditions.addFlags(fs)
	o.overload.addFlags(fs)
	o.steady.addFlags(fs)
	o.corners.addFlags(fs)
	fs.StringVar(&o.etcdTool, "etcd-tool", "", "`binary` of etcd's tools/benchmark, as etcdctl's")
	fs.BoolVar(&o.gate, "gate", false, "fail when kvd misses its floor in any cell")
	fs.Float64Var(&o.toolShare, "etcd-tool-share", 1, "`fraction` of the requests that each command of the etcd-tool cell sends")
	if err := o.suite.parse(fs, args); err != nil {
		return nil, err
	}
	o.ops, o.systems = strings.Split(*ops, ","), strings.Split(*systems, ",")
	o.load.duration = time.Duration(*seconds * float64(time.Second))
	o.load.warmup = time.Duration(*warmup * float64(time.Second))
	var err error
	if o.clients, err = numbers("clients", *clients); err != nil {
		return nil, err
	}
	if *conns != "auto" {
		if o.conns, err = numbers("conns", *conns); err != nil {
			return nil, err
		}
	}
	if o.members, err = numbers("members", *members); err != nil {
		return nil, err
	}
	if o.shards, err = numbers("shards", *shards); err != nil {
		return nil, err
	}
	for _, c := range strings.Split(*client, ",") {
		switch c {
		case "stock":
			o.stock = true
		case "direct":
			o.direct = true
		default:
			return nil, fmt.Errorf("-client: %q is neither stock nor direct", c)
		}
	}
	if o.sizes, err = valueSizes(*sizes); err != nil {
		return nil, err
	}
	if err := o.large.parse(*largeSize, *largeStepList); err != nil {
		return nil, err
	}
	if err := o.overload.check(); err != nil {
		return nil, err
	}
	if o.nodes < minNodes || o.nodes > maxNodes {
		return nil, fmt.Errorf("-nodes: %d to %d are possible", minNodes, maxNodes)
	}
	if err := o.checkConditions(); err != nil {
		return nil, err
	}
	if o.load.versions < 1 {
		return nil, errors.New("-versions must be positive")
	}
	if o.shardsPerMember < 0 || o.load.rate < 0 {
		return nil, errors.New("-shards-per-member and -rate must not be negative")
	}
	for _, op := range o.ops {
		if !slices.Contains(cellNames(), op) {
			return nil, fmt.Errorf("-cells: no operation %q", op)
		}
	}
	for _, s := range o.systems {
		if !slices.Contains([]string{kindEtcd, kindKvd, kindEmpty}, s) {
			return nil, fmt.Errorf("-systems: no system %q", s)
		}
	}
	least := leastKeys
	if slices.Contains(o.ops, "range") {
		least = 2 * rangeKeys
	}
	if o.load.keys < least || o.load.keys > 99_999_999 {
		return nil, fmt.Errorf("-keys: %d to 99999999 are possible", least)
	}
	if o.snapshotKeys < 2*rangeKeys || o.snapshotKeys > 99_999_999 || o.snapshotRate < 1 {
		return nil, fmt.Errorf("-snapshot-keys: %d to 99999999 are possible; -snapshot-rate must be positive", 2*rangeKeys)
	}
	if slices.Contains(o.ops, "list") && (o.restartKeys < 2*rangeKeys || o.restartKeys > 99_999_999) {
		return nil, fmt.Errorf("-restart-keys: %d to 99999999 are possible for the list cell", 2*rangeKeys)
	}
	if o.pairs < 1 || o.load.duration <= 0 || o.toolShare <= 0 {
		return nil, errors.New("-pairs, -seconds and -etcd-tool-share must be positive")
	}
	return o, nil
}

func numbers(name, list string) ([]int, error) {
	var out []int
	for part := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(part)
		if err != nil || n < 1 {
			return nil, fmt.Errorf("-%s: %q is not a positive number", name, part)
		}
		out = append(out, n)
	}
	return out, nil
}

// connsFor returns the connection counts to benchmark with the given number of clients. The default
// is one connection per ten clients.
func (o *options) connsFor(clients int) []int {
	if len(o.conns) == 0 {
		return []int{max(1, clients/10)}
	}
	var out []int
	for _, n := range o.conns {
		if n <= clients {
			out = append(out, n)
		}
	}
	return out
}

func run(ctx context.Context, args []string) (err error) {
	if len(args) > 0 && args[0] == "scale" {
		return runScale(ctx, args[1:])
	}
	o, err := parseOptions(args)
	if errors.Is(err, flag.ErrHelp) {
		return nil
	}
	if err != nil {
		return err
	}
	if o.suite.render {
		return render(o.suite.docs)
	}
	if o.memoryLimit > 0 {
		if o.limit, err = newMemoryLimit(o.memoryLimit); err != nil {
			return fmt.Errorf("-memory-limit: %w", err)
		}
		defer func() { err = errors.Join(o.limit.close(), err) }()
	}
	if o.suite.figures || o.suite.floors {
		return runSuite(ctx, o, args)
	}
	if err := o.prepare(ctx); err != nil {
		return err
	}
	defer os.RemoveAll(o.dir)
	if err := o.conditions.prepare(o.dir); err != nil {
		return err
	}
	r := newReport(os.Stdout, o)
	for _, t := range r.title {
		fmt.Println(t)
	}
	if err := measureAll(ctx, o, r); err != nil {
		return err
	}
	r.finish()
	if o.markdown != "" {
		if err := r.markdown(o.markdown); err != nil {
			return err
		}
	}
	if o.gate && !r.floorKept() {
		return errors.New("kvd missed its floor")
	}
	return nil
}

// measureAll runs the benchmarks that the -cells flag names, with each cluster size in -members.
func measureAll(ctx context.Context, o *options, r *report) error {
	for _, members := range o.members {
		if err := measureMembers(ctx, o, r, members); err != nil {
			return err
		}
	}
	for _, c := range otherCells {
		if !slices.Contains(o.ops, c.name) {
			continue
		}
		for _, members := range o.members {
			if err := c.measure(ctx, o, r, members); err != nil {
				return err
			}
		}
	}
	return nil
}

// prepare builds etcd if needed and makes the directory of this run.
func (o *options) prepare(ctx context.Context) error {
	for _, p := range []*string{&o.dir, &o.kvd, &o.kvctl} {
		abs, err := filepath.Abs(*p)
		if err != nil {
			return err
		}
		*p = abs
	}
	if err := os.MkdirAll(o.dir, 0o755); err != nil {
		return fmt.Errorf("making the directory of the benchmark: %w", err)
	}
	type program struct {
		path            *string
		name, directory string
		wanted          bool
	}
	snapshots := slices.ContainsFunc(o.ops, func(op string) bool { return slices.Contains([]string{"snapshot", "save", "large", "corners"}, op) })
	for _, p := range []program{
		{&o.etcd, "etcd", "server/v3", slices.Contains(o.systems, kindEtcd)},
		{&o.etcdctl, "etcdctl", "etcdctl/v3", snapshots},
		{&o.etcdutl, "etcdutl", "etcdutl/v3", snapshots},
		{&o.etcdTool, "benchmark", "v3/tools/benchmark", slices.Contains(o.ops, "etcd-tool")},
	} {
		if *p.path != "" || !p.wanted {
			continue
		}
		*p.path = filepath.Join(o.dir, p.name)
		fmt.Println("building", p.name)
		cmd := exec.CommandContext(ctx, "go", "build", "-o", *p.path, "go.etcd.io/etcd/"+p.directory)
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("building %s (from the directory of the benchmark's module): %w", p.name, err)
		}
	}
	var err error
	if o.dir, err = os.MkdirTemp(o.dir, "run-"); err != nil {
		return fmt.Errorf("making the directory of this run: %w", err)
	}
	return nil
}

// startAll starts every selected system, waits until its background work has finished, and pauses
// its processes until that system is measured.
func startAll(ctx context.Context, o *options, members int) (systems []*system, err error) {
	defer func() {
		if err != nil {
			closeAll(systems)
		}
	}()
	add := func(o *options, name, kind string, shards int) error {
		fmt.Printf("starting %s with %d members\n", name, members)
		s, err := startSystem(ctx, o, name, kind, shards, members)
		if err != nil {
			return err
		}
		systems = append(systems, s)
		if kind != kindEmpty {
			if err := s.settle(ctx); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
		return s.freeze()
	}
	for _, kind := range o.systems {
		if kind != kindKvd {
			if err := add(o, kind, kind, 0); err != nil {
				return systems, err
			}
			continue
		}
		shards := o.shards
		if o.shardsPerMember > 0 {
			shards = []int{o.shardsPerMember * members}
		}
		for _, n := range shards {
			if o.other != "" {
				other := *o
				other.kvd = o.other
				if err := add(&other, fmt.Sprintf("other/%d", n), kind, n); err != nil {
					return systems, err
				}
			}
			if err := add(o, fmt.Sprintf("kvd/%d", n), kind, n); err != nil {
				return systems, err
			}
			if !o.direct {
				continue
			}
			// List the same cluster a second time as a separate system. The clients of this system
			// send each request directly to the shard's owner.
			again := *systems[len(systems)-1]
			again.name, again.connect = again.name+" direct", dialDirect(again.tls)
			if !o.stock {
				systems = systems[:len(systems)-1]
			}
			systems = append(systems, &again)
		}
	}
	return systems, nil
}

func closeAll(systems []*system) {
	for _, s := range systems {
		s.close()
	}
}
