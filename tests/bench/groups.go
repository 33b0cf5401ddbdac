package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

// A group is a set of cells that are measured, saved and repeated together. The list of groups
// serves both the gate and the figures.
type group struct {
	name string
	// clusters has the flags of the clusters that all steps share. If it is empty, each step starts
	// its own.
	clusters string
	// objects makes the values resemble Kubernetes objects.
	objects bool
	steps   []step
}

// A step measures the cells that its flags select. Its -shards selects among the shared clusters.
type step struct {
	flags string
	// floor is the floor of the step's request cells; see cell.floor. The gate skips a step with
	// noFloor.
	floor float64
	// run is nil for request cells, and for steps that start their own clusters.
	run func(ctx context.Context, o *options, r *report, systems []*system) error
}

const (
	// groupFlags apply to every step, unless the step or its group overrides them.
	groupFlags = "-systems etcd,kvd -members 3 -clients 100 -pairs 3 -retries 2 -warmup 0.5 -seconds 1"
	// quickFlags override those of the steps with -quick.
	quickFlags = "-pairs 1 -retries 0 -warmup 0.1 -seconds 0.7 -keys 2000 -nodes 100 -etcd-tool-share 0.02"
)

// basicSteps are measured under conditions that have no goal of their own.
var basicSteps = []step{{flags: "-cells get,put"}, {flags: "-cells txn-far2", floor: evenFloor}}

// Results near a floor get more rounds. Within a group, the steps that write the least come first,
// so that the stores are still alike.
var groups = []group{
	{name: "requests", clusters: "-shards 1,8", steps: []step{
		{flags: "-cells get,range -clients 1,100"},
		{flags: "-cells put,watch -clients 1 -pairs 15 -seconds 0.5"},
		{flags: "-cells get,range -clients 1000 -warmup 0.7"},
		{flags: "-cells txn-far2,txn-far8 -clients 1,100 -shards 8 -pairs 5"},
		{flags: "-cells put", floor: putFloor},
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
	// The proxy and strace count as other programs, so every round would be repeated.
	{name: "cloud", clusters: "-cloud -retries 0 -shards 1,8 -keys 5000", steps: []step{
		{flags: "-cells get,put-hot"},
		{flags: "-cells put", floor: cloudPutFloor},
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
	{name: "kubernetes", steps: []step{{flags: "-cells kubernetes -search=false -shards 1 -warmup 3 -seconds 20"}}},
}

// selectGroups returns the named groups, or all if there are no names. With onlyFloors, it leaves
// out the steps that have no floor.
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

// options parses flags on top of those of the group. The user's arguments override both.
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

// measure runs the group's steps with the binaries and the directory of base.
func (g group) measure(ctx context.Context, base *options, args []string) (*report, error) {
	// Any request cell is valid under all conditions, unlike the default of -cells.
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

// inherit copies what has been prepared for a run.
func (o *options) inherit(from *options) {
	o.kvd, o.kvctl, o.etcd, o.etcdctl, o.etcdutl, o.etcdTool = from.kvd, from.kvctl, from.etcd, from.etcdctl, from.etcdutl, from.etcdTool
	o.dir, o.certs, o.limit = from.dir, from.certs, from.limit
}

func runMemory(ctx context.Context, o *options, r *report, systems []*system) error {
	return runCells(ctx, o, r, systems, memoryCells(o.members[0]))
}

// runSpread spreads the owners of kvd's shards over the members, and then measures request cells.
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

// runKeysOnlyOverwritten first writes the second version of each key that the keys-only cell needs.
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
