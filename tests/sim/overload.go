package sim

import (
	"fmt"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// overloaded is the scenario of unequal machines with default settings, and a moving hot spot that
// no member can handle alone.
func overloaded(seed uint64, full bool) Scenario {
	members := pick(full, 200, 20)
	const every = 40 * time.Minute
	places := []float64{0.1, 0.55, 0.8}
	gone := time.Duration(len(places)) * every
	writes := 10_000 * float64(members)
	return Scenario{
		Name: "overloaded", Title: "Overload on unequal machines",
		Story: fmt.Sprintf("%d members with default settings, 1 to 4 CPUs, and CPU speeds that differ by 50 percent. One CPU can own "+
			"100,000 writes/s. Clients want %.0f writes/s, and slow down to what the busiest member can handle. Half the writes go "+
			"to a narrow hot spot, which moves every %v.", members, writes, every),
		Config: Config{Seed: seed, Members: members, Shards: 2 * members, Skew: 0.5, Bandwidth: 200 * mib, Sample: 10 * time.Second,
			Noise: 0.1, Settings: &kvdpb.ClusterSettings{}, WriteCPU: 1.0 / 100_000,
			Machines: Machines{CPUs: []float64{1, 2, 1, 4}, Speed: []float64{0.8, 1, 1.2}, FollowerShare: 0.45, GatewayCPU: 2.0 / 100_000, Throttle: true},
			Load: func(at time.Duration) Load {
				l := Load{Bytes: float64(members) * 256 * mib, Writes: writes / 10}
				if at < gone {
					l.Writes, l.Share, l.Width, l.Centre = writes, 0.5, 0.002, places[at/every]
				}
				return l
			}},
		Until:   gone + 2*every,
		Marks:   []Mark{{every, "it moves"}, {2 * every, "it moves"}, {gone, "low load"}},
		Prepare: func(*World, func(error)) {},
		Check: func(r Result) (claims []Claim) {
			for i := range places {
				end := r.at(time.Duration(i+1)*every - 10*time.Second)
				earlier := r.at(end.At - 10*time.Minute)
				claims = append(claims,
					atLeast(fmt.Sprintf("writes served at %v", end.At), 100*end.Served, 100, "%.0f %%"),
					atMost("operations in the ten minutes before", float64(end.Counts.operations()-earlier.Counts.operations()), float64(members)/20, "%.0f"))
			}
			return append(claims,
				atMost("splits per member", float64(r.Counts.Splits)/float64(members), 1, "%.2f"),
				atMost("most transfers of one shard", float64(r.Most.Handed), 8, "%.0f"),
				atMost("most moves of one shard", float64(r.Most.Added), 8, "%.0f"),
				atMost("shards that have not returned to the leader", float64(r.Last().Strayed), 0, "%.0f"),
				atMost("operations in the last 20 minutes", float64(r.Counts.operations()-r.at(r.Until-20*time.Minute).Counts.operations()),
					float64(members)/20, "%.0f"))
		},
	}
}

func (c Counts) operations() int { return c.Moves + c.Splits + c.Transfers }
