package replication

import "slices"

// The repair of members that are down, but may return, leaves half of the free space for writes.
// Nothing records how much space was free before the outage. The limit is therefore derived from
// the size of the data and of the members. No copy changes either, so later rounds and later
// leaders find the same limit.

// keptGrowth is a little more than half, because the Raft log grows with the writes too.
const keptGrowth = 0.6

// MayFitInOutage is MayFit for the replacement of an item on a member that is down. Where space is
// short, it waits until the item's size is known.
func (c *Capacity) MayFitInOutage(id uint64, item Item) bool {
	if item.Unmeasured && c.Crowded() {
		return false
	}
	if c.outageLimit == nil {
		var silent []uint64
		for _, m := range c.layout.Members {
			if !c.Measured(m.Id) {
				silent = append(silent, m.Id)
			}
		}
		c.outageLimit = c.forOutageOf(silent)
	}
	fits := c.MayFit(id, item)
	c.eachAccount(id, item, func(a *account) { fits = fits && a.data+item.Bytes <= c.outageLimit(c.members[id], a) })
	return fits
}

// forOutageOf returns the limit up to which repairs fill an account while the given members are
// down. As in forWrites, a member needs little more space than one that holds all data.
func (c *Capacity) forOutageOf(down []uint64) limit {
	fullness := c.outageFullness(down)
	return func(m *memberSpace, a *account) int64 {
		kept := min(int64(float64(a.size)*(1-fullness)), c.tightest/4*3)
		if kept <= 0 {
			return c.forCopies(m, a)
		}
		return min(max(a.size-kept, a.data-a.leaving), c.forCopies(m, a))
	}
}

// outageFullness returns the fullness up to which repairs fill the other members while the given
// members are down. It is 1 if a size is unknown.
func (c *Capacity) outageFullness(down []uint64) float64 {
	zones, members := c.sizes(func(_ *memberSpace, a *account) int64 { return a.size }, down)
	sizes := slices.Concat(zones...)
	running := float64(usable(sizes, Unlimited))
	if running == 0 {
		return 1
	}
	// A member that is down reports no size. Assume that it is as large as the largest member, and
	// that a zone is as large as the average zone. Too large an estimate only keeps more space.
	allZones, allMembers := map[string]bool{}, 0
	for _, m := range c.layout.Members {
		if !m.Learner && m.Name != "" {
			allZones[m.Zone] = true
			allMembers++
		}
	}
	total := running + float64(allMembers-members)*float64(slices.Max(sizes))
	total = max(total, running*float64(len(allZones))/float64(len(zones)))
	before := float64(c.Stored()) * float64(c.layout.Replicas) / total
	complete := float64(c.Stored()) * float64(min(c.layout.Replicas, members)) / running
	if half := (1 + before) / 2; complete <= half {
		return half
	}
	// The repair cannot finish, so it gains less. Each new replica also takes a share of the later
	// writes. At this fullness, the data can still grow by keptGrowth of what it could before.
	return before / (before + keptGrowth*(1-before))
}
