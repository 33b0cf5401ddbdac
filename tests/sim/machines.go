package sim

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/placement/scheduler/balance"
)

// idleCPU is the CPU utilization of an idle member.
const idleCPU = 0.02

// valueBytes is the size of a write if disks are simulated.
const valueBytes = 16 << 10

// Machines describes the members' hardware and what writes cost on it. The balancer knows none of
// these values, except the number of CPUs.
type Machines struct {
	// CPUs and Speed are assigned to the members round-robin. Both default to 1.
	CPUs, Speed []float64
	// FollowerShare is a follower's cost relative to Config.WriteCPU. The default is a third.
	FollowerShare float64
	// GatewayCPU is the CPU time of a write on the member that receives it. Clients use all members
	// equally.
	GatewayCPU float64
	// WriteDisk is the disk time of a write on each replica.
	WriteDisk float64
	// Throttle makes all clients slow down to what the busiest member can handle.
	Throttle bool
}

func roundRobin(values []float64, i int) float64 {
	if len(values) == 0 {
		return 1
	}
	return values[i%len(values)]
}

// measure recomputes each shard's size and write rate, and each member's utilization.
func (w *World) measure() {
	m := w.cfg.Machines
	w.load, w.disk = w.cfg.Load(w.now), make([]float64, len(w.cpu))
	for i := range w.cpu {
		w.cpu[i] = m.GatewayCPU * w.load.Writes / float64(len(w.cpu))
	}
	for _, s := range w.shards {
		w.measureShard(s)
		for _, r := range w.descriptor(s).GetReplicas() {
			cost := w.cfg.WriteCPU * s.writes
			if r.Member != s.owner {
				cost *= cmp.Or(m.FollowerShare, 1.0/3)
			}
			w.cpu[r.Member-1] += cost
			w.disk[r.Member-1] += m.WriteDisk * s.writes
		}
	}
	for i := range w.cpu {
		w.cpu[i] /= roundRobin(m.CPUs, i) * roundRobin(m.Speed, i)
	}
	w.served = 1
	if m.Throttle {
		w.served = 1 / max(1, slices.Max(w.cpu)/(1-idleCPU), slices.Max(w.disk))
	}
	for i := range w.cpu {
		w.cpu[i], w.disk[i] = idleCPU+w.cpu[i]*w.served, w.disk[i]*w.served
	}
	for _, s := range w.shards {
		s.writes *= w.served
	}
}

// observeMember returns a member's report. Its utilization has a third of the error of a rate.
func (w *World) observeMember(id uint64) balance.Member {
	i, noise := int(id-1), 1.0
	if w.cfg.Machines.Throttle {
		noise += w.cfg.Noise / 3 * w.rng.NormFloat64()
	}
	return balance.Member{ID: id, Alive: w.alive(id), CPU: min(w.cpu[i]*noise, 1), Disk: min(w.disk[i]*noise, 1),
		CPUs: roundRobin(w.cfg.Machines.CPUs, i)}
}

// boundaries returns the keys that divide a shard's writes into twelfths.
func (w *World) boundaries(s *simShard) (all []balance.Boundary) {
	for i := 3.0; i <= 9; i++ {
		if at, ok := divide(s.low, s.high, i/12, w.writesUpTo); ok {
			all = append(all, balance.Boundary{Key: encodedKey(at), Share: i / 12})
		}
	}
	return all
}
