package simulation

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvd-io/kvd/tests/internal/whole/disk"
	"github.com/kvd-io/kvd/tests/traffic"
)

// plan describes one simulation round: the cluster layout and the features, operations and faults
// to use. It is derived from the seed before the round starts.
type plan struct {
	seed uint64
	// initialMembers is the number of initial members. Clients connect to these.
	initialMembers int
	// threeReplicas sets the replica count to three. By default, a cluster of five or more members
	// has five replicas per shard.
	threeReplicas bool
	// splitKeys divide the keys into the initial shards.
	splitKeys []string
	// leaseReads passes --read-mode=lease, which must not weaken any guarantee.
	leaseReads bool
	// spreadOwners spreads shard ownership over the members, instead of leaving all shards on the
	// sequencer's member.
	spreadOwners bool
	// diskBytes is the size of each member's disk. 0 means the default size.
	diskBytes int64
	// alwaysOutage makes an outage of every episode whose fault allows one.
	alwaysOutage bool

	features   []feature
	operations []operation
	faults     []fault
	aims       []aim
}

// named is anything that a plan selects by name: a feature, an operation, a fault or a targeted
// episode (aim).
type named interface{ String() string }

// newPlan returns the simulation plan for a seed. The second argument is an optional filter. If it
// names any features, the plan has exactly those features, and likewise for operations and faults.
// A name with a leading minus is excluded from the plan, and "members=N" sets the cluster's size.
func newPlan(seed uint64, only []string) (*plan, error) {
	rng := rand.New(rand.NewPCG(seed, 1))
	sizes := []int{1, 1, 3, 3, 3, 3, 3, 3, 3, 4, 4, 5, 5, 6 + rng.IntN(2), 7 + rng.IntN(3)}
	tenantSizes := []int{3, 3, 5}
	for _, name := range only {
		if size, ok := strings.CutPrefix(name, "members="); ok {
			n, err := strconv.Atoi(size)
			if err != nil || n < 1 || n == 2 || n > maxInitialMembers {
				return nil, fmt.Errorf("%q is not a cluster size; choose 1, or 3 to %d", size, maxInitialMembers)
			}
			sizes, tenantSizes = []int{n}, slices.DeleteFunc(tenantSizes, func(size int) bool { return size != n })
		} else if name != onlyOutages && !slices.Contains(allNames(), strings.TrimPrefix(name, "-")) {
			return nil, fmt.Errorf("%q is not a feature, operation or fault; choose from %s", name, strings.Join(allNames(), ", "))
		}
	}
	p := &plan{
		seed: seed, initialMembers: pick(rng, sizes), threeReplicas: rng.IntN(2) == 0,
		leaseReads: rng.IntN(4) == 0, spreadOwners: rng.IntN(3) > 0,
		features: subset(rng, features, 4, only), operations: subset(rng, operations, 2, only), faults: subset(rng, faults, 4, only),
	}
	if len(p.faults) == 0 {
		p.faults = []fault{faults[0]}
	}
	if len(tenantSizes) == 0 {
		p.dropFeature(tenantFeature)
	}
	if p.has(tenantFeature) {
		// Keep the default replica count, so that every host runs a member of the tenant.
		p.initialMembers, p.threeReplicas = pick(rng, tenantSizes), false
		// These features would configure the host cluster, not the tenant.
		p.dropFeature(oldLevelFeature)
		p.dropFeature("quota")
	}
	if p.has(slowCopiesFeature) {
		// Filling the quota over slow connections would take minutes.
		p.dropFeature("quota")
	}
	// In a single-member cluster, always inject the fault that loses unsynced writes in a power
	// loss, because no other voter has a copy of those writes. Also enable the workload that
	// creates roles, so that a learner has changes of the cluster state to replicate.
	if p.initialMembers == 1 && len(only) == 0 {
		p.features, p.faults = including(p.features, features, "roles"), including(p.faults, faults, "slow-disk-power-loss")
	}
	// p.aims holds handwritten fault sequences, each of which injects its own faults. If the filter
	// restricts the plan to certain faults, keep only the sequences that the filter also names.
	p.aims = slices.DeleteFunc(subset(rng, aims, 2, only), func(a aim) bool {
		named := func(f fault) bool { return slices.Contains(only, f.name) }
		return p.initialMembers < 3 || slices.ContainsFunc(faults, named) && !slices.Contains(only, a.name)
	})
	for range 1 + rng.IntN(3) {
		p.splitKeys = append(p.splitKeys, traffic.Key(1+rng.IntN(traffic.Keys-1)))
	}
	slices.Sort(p.splitKeys)
	p.splitKeys = slices.Compact(p.splitKeys)
	p.diskBytes, p.alwaysOutage = pick(rng, diskSizes), slices.Contains(only, onlyOutages)
	return p, nil
}

// onlyOutages is the name in a filter that sets plan.alwaysOutage.
const onlyOutages = "outages"

// maxInitialMembers is the size of the largest cluster.
const maxInitialMembers = 9

// large reports whether the cluster has more members than a shard has replicas by default.
func (p *plan) large() bool { return p.initialMembers > 5 }

// episodes returns how often the round injects faults and heals them. Large clusters get fewer
// episodes, because each costs more CPU time.
func (p *plan) episodes() int {
	if p.large() {
		return 3
	}
	return 8
}

// episodesPerOutage returns the odds against an outage, for a fault that allows one. Outages matter
// most in large clusters, whose members depend on each other for most shards.
func (p *plan) episodesPerOutage() int {
	switch {
	case p.alwaysOutage:
		return 1
	case p.large():
		return 2
	}
	return 6
}

// diskSizes are the sizes of disks in random rounds. On the smallest, one copy of the bulk data is
// about half as large as the disk reserve.
var diskSizes = []int64{64 << 20, 256 << 20, disk.DefaultCapacity}

func (p *plan) dropFeature(name string) {
	p.features = slices.DeleteFunc(p.features, func(f feature) bool { return f.name == name })
}

func (p *plan) has(name string) bool { return slices.Contains(p.names(), name) }

func (p *plan) names() []string {
	return slices.Concat(namesOf(p.features), namesOf(p.operations), namesOf(p.faults), namesOf(p.aims))
}

func allNames() []string {
	return (&plan{features: features, operations: operations, faults: faults, aims: aims}).names()
}

func namesOf[T named](all []T) (names []string) {
	for _, one := range all {
		names = append(names, one.String())
	}
	return names
}

// subset selects elements from a list. If the list of names in only contains any of the elements,
// subset returns exactly those elements. Otherwise it selects each element at random, with a
// probability of 1/oneIn.
func subset[T named](rng *rand.Rand, all []T, oneIn int, only []string) []T {
	random := slices.DeleteFunc(slices.Clone(all), func(one T) bool {
		return rng.IntN(oneIn) != 0 || slices.Contains(only, "-"+one.String())
	})
	if chosen := slices.DeleteFunc(slices.Clone(all), func(one T) bool { return !slices.Contains(only, one.String()) }); len(chosen) > 0 {
		return chosen
	}
	return random
}

// including returns the chosen elements plus the element with the given name. The result has the
// same order as the full list, all.
func including[T named](chosen, all []T, name string) []T {
	names := append(namesOf(chosen), name)
	return slices.DeleteFunc(slices.Clone(all), func(one T) bool { return !slices.Contains(names, one.String()) })
}

func pick[T any](rng *rand.Rand, all []T) T { return all[rng.IntN(len(all))] }

// between returns a random duration between the two bounds. The distribution is log-uniform, so
// each order of magnitude is equally likely.
func between(rng *rand.Rand, least, most time.Duration) time.Duration {
	return time.Duration(float64(least) * math.Pow(float64(most)/float64(least), rng.Float64()))
}
