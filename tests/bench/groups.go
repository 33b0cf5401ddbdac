package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

// A group is a set of benchmarks that are measured, saved and repeated together. The same groups
// are used to check the performance thresholds (-floors) and to produce the published results
// (-figures).
type group struct {
	name string
	// clusters holds the command-line flags for the clusters that all steps share. If it is empty,
	// each step starts its own clusters.
	clusters string
	// objects makes the values resemble Kubernetes objects.
	objects bool
	steps   []step
}

// A step is one invocation of the benchmark within a [group], described by its command-line flags.
// If the group's steps share clusters, the step's -shards flag selects the kvd clusters to measure,
// by their shard count.
type step struct {
	flags string
	// floor is the performance threshold for the step's request benchmarks: the minimum ratio of
	// kvd's throughput to etcd's (see cell.floor). If it is noFloor, a run with -floors skips the
	// step.
	floor float64
	// run is a custom function that measures the step on the group's shared clusters. It is nil if
	// the step runs only the standard request benchmarks, or starts its own clusters.
	run func(ctx context.Context, o *options, r *report, systems []*system) error
}

const (
	// groupFlags apply to every step, unless the step or its group overrides them.
	groupFlags = "-systems etcd,kvd -members 3 -clients 100 -pairs 3 -retries 2 -warmup 0.5 -seconds 1"
	// quickFlags override every step's flags when -quick is set, to make the run very short.
	quickFlags = "-pairs 1 -retries 0 -warmup 0.1 -seconds 0.7 -keys 2000 -nodes 100 -etcd-tool-share 0.02"
)

// basicSteps are the benchmarks for setups that have no special performance target, such as five
// members or TLS.
var basicSteps = []step{{flags: "-cells get,put"}, {flags: "-cells txn-far2", floor: evenFloor}}

// groups lists all benchmark groups. A benchmark whose result is close to its performance threshold
// is repeated more often (-pairs). Within a group, the steps that write the least come first, so
// that etcd and kvd hold similar data for as long as possible.
var groups = []group{
	{name: "requests", clusters: "-shards 1,8", steps: []step{
		{flags: "-cells get,range -clients 1,100"},
		{flags: "-cells put,watch -clients 1 -pairs 15 -seconds 0.5"},
		{flags: "-cells get,range -clients 1000 -warmup 0.7"},
		{flags: "-cells txn-far2,txn-far8 -clients 1,100 -shards 8 -pairs 5"},
		{flags: "-cells put -pairs 15", floor: putFloor},
		{flags: "-cells put-hot,put-zipf,watch"},
		{flags: "-cells txn-hot -shards 8", floor: evenFloor},
		{flags: "-cells put,put-hot,put-zipf,watch -clients 1000 -warmup 0.7"},
	}},
	{name: "etcd-tool", steps: []step{{flags: "-cells etcd-tool -shards 1 -keys 2000 -etcd-tool-share 0.5"}}},
	{name: "shards", clusters: "-shards 8,64", steps: []step{
		{flags: "-cells memory -warmup 0.7 -seconds 2", run: runMemory},
		{flags: "-cells put,txn-far2 -shards 64", floor: noFloor},
		{flags: "-cells put,txn-far2,txn-far8 -shards 8", floor: noFloor, run: runSpread},
	}},
	// Do not repeat measurements that other programs have disturbed (-retries 0). With -cloud, the
	// CPU time of the delay proxy and of strace counts as such a disturbance, so every measurement
	// would be repeated.
	{name: "cloud", clusters: "-cloud -retries 0 -shards 1,8 -keys 5000", steps: []step{
		{flags: "-cells get,put-hot"},
		{flags: "-cells put -pairs 7", floor: cloudPutFloor},
		{flags: "-cells txn-far2,txn-hot -shards 8", floor: evenFloor},
	}},
	{name: "five-members", clusters: "-members 5 -shards 8 -keys 5000", steps: basicSteps},
	{name: "secure", clusters: "-secure -shards 8 -keys 5000", steps: basicSteps},
	{name: "recovery", clusters: "-shards 8 -keys 200000", steps: []step{
		{flags: "-cells snapshot -warmup 0.1 -seconds 0.3", floor: noFloor, run: runSnapshot},
		{flags: "-cells restart", floor: noFloor, run: runRestartAfterKill},
		{flags: "-cells kill", floor: noFloor, run: runKill},
	}},
	{name: "sizes", steps: []step{
		{flags: "-cells sizes -sizes 12KB -shards 1,8 -seconds 2"},
		{flags: "-cells sizes -sizes 1.4MB -shards 1,8 -seconds 1.5 -pairs 5"},
	}},
	{name: "large-values", clusters: "-members 1 -shards 1 -value-bytes 12000", objects: true, steps: []step{
		{flags: "-cells save -pairs 5", run: runSave},
		{flags: "-cells keys-only -pairs 5", run: runKeysOnlyOverwritten},
	}},
	{name: "kubernetes", steps: []step{{flags: "-cells kubernetes -search=false -shards 1 -warmup 3 -seconds 20 -pairs 5"}}},
}

// selectGroups returns the named groups, or all groups if names is empty. With onlyFloors, it
// leaves out the steps that have no performance threshold.
func selectGroups(names []string, onlyFloors bool) (selected []group, err error) {
	for _, name := range names {
		if !slices.Contains(groupNames(), name) {
			return nil, fmt.Errorf("-groups: there is no group %q; choose from %s", name, strings.Join(groupNames(), ", "))
		}
	}
	for _, g := range groups {
		g.steps = slices.DeleteFunc(slices.Clone(g.steps), func(s step) bool { return onlyFloors && s.floor == noFloor })
		if len(g.steps) > 0 && (len(names) == 0 || slices.Contains(names, g.name)) {
			selected = append(selected, g)
		}
	}
	if len(selected) == 0 {
		return nil, errors.New("-groups: none of these groups has a floor")
	}
	return selected, nil
}

func groupNames() (names []string) {
	for _, g := range groups {
		names = append(names, g.name)
	}
	return names
}

// options returns the options for one step. It parses the group's flags, then the given flags of
// the step, and then the user's arguments. Later flags override earlier ones.
func (g group) options(flags string, args []string) (*options, error) {
	o, err := parseOptions(append(strings.Fields(groupFlags+" "+g.clusters+" "+flags), args...))
	if err != nil {
		return nil, fmt.Errorf("group %s: %w", g.name, err)
	}
	if g.objects {
		o.load.values = objects(o.load.valueBytes)
	}
	return o, nil
}

// measure runs the group's steps. It takes the paths of the binaries and the working directory from
// the options in base.
func (g group) measure(ctx context.Context, base *options, args []string) (*report, error) {
	// The default of -cells is invalid with -secure, so name a benchmark that is always valid.
	shared, err := g.options("-cells get", args)
	if err != nil {
		return nil, err
	}
	shared.inherit(base)
	if shared.dir, err = os.MkdirTemp(base.dir, ""); err != nil {
		return nil, err
	}
	defer os.RemoveAll(shared.dir)
	if err := shared.conditions.prepare(shared.dir); err != nil {
		return nil, err
	}
	r := newReport(os.Stdout, shared)
	var systems []*system
	if g.clusters != "" {
		if systems, err = startAll(ctx, shared, shared.members[0]); err != nil {
			return nil, err
		}
		defer closeAll(systems)
	}
	for _, s := range g.steps {
		o, err := g.options(s.flags, args)
		if err != nil {
			return nil, err
		}
		o.inherit(shared)
		o.floor = s.floor
		selected := slices.DeleteFunc(slices.Clone(systems), func(s *system) bool {
			return s.kind == kindKvd && !slices.Contains(o.shards, s.shards)
		})
		switch {
		case g.clusters == "":
			err = measureAll(ctx, o, r)
		case s.run != nil:
			err = s.run(ctx, o, r, selected)
		default:
			err = runCells(ctx, o, r, selected, o.cells(o.members[0]))
		}
		if err != nil {
			return nil, err
		}
	}
	return r, nil
}

// inherit copies the binary paths, directory, certificates and memory limit that were prepared for
// the run.
func (o *options) inherit(from *options) {
	o.kvd, o.kvctl, o.etcd, o.etcdctl, o.etcdutl, o.etcdTool = from.kvd, from.kvctl, from.etcd, from.etcdctl, from.etcdutl, from.etcdTool
	o.dir, o.certs, o.limit = from.dir, from.certs, from.limit
}

func runMemory(ctx context.Context, o *options, r *report, systems []*system) error {
	return runCells(ctx, o, r, systems, memoryCells(o.members[0]))
}

// runSpread distributes the owners of kvd's shards evenly over the members, and then runs the
// request benchmarks.
func runSpread(ctx context.Context, o *options, r *report, systems []*system) error {
	err := takeTurns(ctx, systems, 0, func(_ int, s *system) error {
		if s.kind != kindKvd {
			return nil
		}
		s.name += " spread"
		limited, cancel := context.WithTimeout(ctx, settleLimit)
		defer cancel()
		if err := s.spread(limited, o); err != nil {
			return err
		}
		return s.settle(ctx)
	})
	if err != nil {
		return err
	}
	return runCells(ctx, o, r, systems, o.cells(o.members[0]))
}

func runRestartAfterKill(ctx context.Context, o *options, r *report, systems []*system) error {
	return runRestart(ctx, o, r, systems, "kill -9")
}

// runKeysOnlyOverwritten overwrites every key once, and then runs the keys-only benchmark, which
// needs two versions of each key.
func runKeysOnlyOverwritten(ctx context.Context, o *options, r *report, systems []*system) error {
	err := takeTurns(ctx, systems, 0, func(_ int, s *system) error {
		if err := s.preload(ctx, o.load); err != nil {
			return err
		}
		return s.settle(ctx)
	})
	if err != nil {
		return err
	}
	return runKeysOnly(ctx, o, r, systems)
}
