package capacity

import "github.com/kvd-io/kvd/internal/store/replication"

// Copies leave 1/writesDivisor of each disk and quota for writes.
const writesDivisor = 10

// Fits reports whether a member is known to have the space for an item: the member would accept the
// copy, and would still have space for writes on its disk and within its quota.
func (c *Cluster) Fits(id uint64, item Item) bool {
	m, after := c.members[id], c.After(id, item)
	return m != nil && after.Accepts() && after.Free >= c.forWrites(m.disk) && c.FitsQuota(id, item)
}

// FitsQuota is the part of Fits that concerns the quota. It is true if no quota is known.
func (c *Cluster) FitsQuota(id uint64, item Item) bool {
	after := c.After(id, item)
	// If the data exceeds the quota anyway, a member must still be replaceable.
	return after.Quota == 0 || c.overQuota || after.Quota-after.Stored >= c.forWrites(c.members[id].quota)
}

// MayFit is Fits for repairs. A repair does not wait for a member's measurement, unless the members
// that were measured are short of space.
func (c *Cluster) MayFit(id uint64, item Item) bool {
	if c.Measured(id) {
		return c.Fits(id, item)
	}
	return !c.Crowded()
}

// MayTakeOver is MayFit for an item on a running member that is being removed. If the removal
// cannot finish, such a copy gains nothing, so it may use only ample space.
func (c *Cluster) MayTakeOver(id uint64, item Item) bool {
	return c.MayFit(id, item) && (c.Rank(id, item) == 0 || !c.RemovalBlocked())
}

// RemovalBlocked reports whether the members that stay are known to lack the space for all
// replicas. While one of them does not report its space, the last finding stands.
func (c *Cluster) RemovalBlocked() bool {
	if c.blocked == nil {
		_, measured := c.sizes(c.forCopies, nil)
		c.blocked = new(c.Shortfall(0) > 0 || measured == 0 && c.layout.RemovalWaits)
	}
	return *c.blocked
}

// Crowded reports whether any member is short of space.
func (c *Cluster) Crowded() bool {
	for id := range c.members {
		if c.Pressure(id) > 0 {
			return true
		}
	}
	return false
}

// forWrites returns the space that copies leave free in an account. A member that holds all data
// already limits the writes, so the others need little more space than it has. This keeps the
// members of a nearly full cluster replaceable by machines of the same size.
func (c *Cluster) forWrites(a *account) int64 {
	return max(min(a.size/writesDivisor, c.tightest/4*3), 0)
}

// findTightest sets the fields tightest and overQuota. It skips a member whose disk is full,
// because writes then depend on the space of the others.
func (c *Cluster) findTightest() {
	c.tightest = replication.Unlimited
	for id, m := range c.members {
		if d := c.After(id, Item{}); m.items == len(c.layout.Shards)+len(c.layout.Tenants) && d.Free >= 0 {
			c.tightest, c.overQuota = min(c.tightest, d.Left()), c.overQuota || c.layout.NoSpace && d.OverQuota()
		}
	}
}

// forCopies is the limit up to which copies fill an account.
func (c *Cluster) forCopies(m *member, a *account) int64 {
	kept := c.forWrites(a)
	if a == m.disk {
		kept = max(kept, m.margin)
	} else if c.overQuota {
		return replication.Unlimited
	}
	return max(a.size-kept, min(a.data-a.leaving, a.size))
}
