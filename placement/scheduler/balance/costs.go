package balance

import (
	"cmp"
	"slices"
)

// Work is counted in small writes per second on an owner. These weights only need to be roughly
// right: what a unit of work costs is derived from the members' measured utilization.
const (
	// readWeight is the cost of a read for the owner, relative to a write.
	readWeight = 0.5
	// replicaWeight is the part of a write's cost that every replica has.
	replicaWeight = 1.0 / 3
	// bytesPerWrite is the amount of data that costs about as much as one more write.
	bytesPerWrite = 4096
	// maxUnitCost is the most CPU or disk time, in seconds, that is attributed to a unit of work.
	// It keeps a few requests from being blamed for a backup or for another program.
	maxUnitCost = 1e-3
	// minShardShare is the least part of a member's use that is attributed to its shards. The rest
	// may be the cost of serving clients, which does not move with a shard.
	minShardShare = 0.25
	// minRelief is the least utilization that a member's shards must explain for moves to matter.
	minRelief = 0.1
)

func writeWork(s *Shard) float64 { return s.Writes + s.WriteBytes/bytesPerWrite }

// replicaWork is what a shard demands of a resource on each member with a replica.
func (r resource) replicaWork(s *Shard) float64 {
	if r == disk {
		return s.WriteBytes / bytesPerWrite // writes share their syncs, so only their size counts
	}
	return replicaWeight * writeWork(s)
}

// ownerWork is what a shard demands on its owner's member in addition to replicaWork.
func (r resource) ownerWork(s *Shard) float64 {
	if r == disk {
		return 0
	}
	return (1-replicaWeight)*writeWork(s) + readWeight*s.Reads
}

// workOn is what a shard demands on one of its voters.
func (r resource) workOn(s *Shard, member uint64) float64 {
	if s.Owner == member {
		return r.replicaWork(s) + r.ownerWork(s)
	}
	return r.replicaWork(s)
}

// memberLoad is a member's expected state after the decisions so far.
type memberLoad struct {
	Member
	utilization, capacity, work float64
	// maxCost is the cost of a unit of work if the member's shards cause all of its own use.
	maxCost float64
	shards  []*Shard
}

// costs predicts how moving shards changes the members' utilization of one resource.
type costs struct {
	resource
	// members holds the members whose utilization is known.
	members []*memberLoad
	byID    map[uint64]*memberLoad
	// mean is the average member.
	mean memberLoad
	// allOwnerWork and allReplicaWork are sums over the shards, and requests over the members.
	allOwnerWork, allReplicaWork, requests float64
}

func newCosts(o Observation, r resource) *costs {
	c := &costs{resource: r, byID: map[uint64]*memberLoad{}}
	for _, m := range o.Members {
		if measured(m) {
			l := &memberLoad{Member: m, utilization: r.utilization(m), capacity: r.capacity(m)}
			c.members, c.byID[m.ID] = append(c.members, l), l
		}
	}
	for i := range o.Shards {
		s := &o.Shards[i]
		c.allOwnerWork += r.ownerWork(s)
		c.allReplicaWork += r.replicaWork(s)
		for _, id := range s.Voters {
			if m := c.byID[id]; m != nil {
				m.work += r.workOn(s, id)
				m.shards = append(m.shards, s)
			}
		}
	}
	n, used := float64(len(c.members)), 0.0
	for _, m := range c.members {
		m.maxCost = r.use(m.Member) * (1 - m.OtherTenants) / max(m.work, 1)
		c.requests += m.Requests
		c.mean.capacity += m.capacity / n
		c.mean.work += m.work / n
		used += m.utilization * m.capacity / n
	}
	c.mean.utilization = used / cmp.Or(c.mean.capacity, 1)
	return c
}

// sortShards orders a member's shards by the work that they cause there, most first.
func (c *costs) sortShards(m *memberLoad) {
	slices.SortStableFunc(m.shards, func(x, y *Shard) int { return cmp.Compare(c.workOn(y, m.ID), c.workOn(x, m.ID)) })
}

// sortMembers orders the members by utilization, lowest first.
func (c *costs) sortMembers() {
	slices.SortStableFunc(c.members, func(x, y *memberLoad) int { return cmp.Compare(x.utilization, y.utilization) })
}

// unitCost estimates the cost of a unit of work from the difference between two members. If their
// only difference is one shard, the estimate therefore predicts that moving it gains nothing.
func unitCost(from, to *memberLoad) float64 {
	if from.work <= to.work {
		return from.maxCost
	}
	slope := (from.utilization*from.capacity - to.utilization*to.capacity) / (from.work - to.work)
	// The weights are rough, so the difference may cost more than the average unit of work.
	return min(max(slope, minShardShare*from.maxCost), from.maxCost*from.work/(from.work-to.work), 2*from.maxCost)
}

// predict returns the utilization of two members after work has moved between them.
func predict(from, to *memberLoad, work float64) (giver, receiver float64) {
	cost := unitCost(from, to) * work
	return from.utilization - cost/from.capacity, to.utilization + cost/to.capacity
}

// shift records that work will move between two members.
func shift(from, to *memberLoad, work float64) {
	from.utilization, to.utilization = predict(from, to, work)
	from.work, to.work = from.work-work, to.work+work
}

// loadedByShards reports whether the shards of this cluster, and of its neighbors in the process,
// can explain much of a member's utilization.
func (m *memberLoad) loadedByShards() bool {
	explained := min(m.maxCost, maxUnitCost) * m.work
	return len(m.shards) > 0 && explained > minRelief*m.capacity*(1-m.OtherTenants)
}
