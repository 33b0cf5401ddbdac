package replication

import (
	"math"
	"time"
)

// Copies leave 1/writesDivisor of each disk and quota for writes.
const writesDivisor = 10

// Fits reports whether a member is known to have the space for an item: the member would accept the
// copy, and would still have space for writes on its disk and within its quota.
func (c *Capacity) Fits(id uint64, item Item) bool {
	m, after := c.members[id], c.After(id, item)
	return m != nil && after.Accepts() && after.Free >= c.forWrites(m.disk) && c.FitsQuota(id, item)
}

// FitsQuota is the part of Fits that concerns the quota. It is true if no quota is known.
func (c *Capacity) FitsQuota(id uint64, item Item) bool {
	after := c.After(id, item)
	// If the data exceeds the quota anyway, a member must still be replaceable.
	return after.Quota == 0 || c.overQuota || after.Quota-after.Stored >= c.forWrites(c.members[id].quota)
}

// MayFit is Fits for repairs. A repair does not wait for a member's measurement, unless the members
// that were measured are short of space.
func (c *Capacity) MayFit(id uint64, item Item) bool {
	if c.Measured(id) {
		return c.Fits(id, item)
	}
	return !c.Crowded()
}

// MayTakeOver is MayFit for an item on a running member that is being removed. If the removal
// cannot finish, such a copy gains nothing, so it may use only ample space.
func (c *Capacity) MayTakeOver(id uint64, item Item) bool {
	return c.MayFit(id, item) && (c.Rank(id, item) == 0 || !c.RemovalBlocked())
}

// RemovalBlocked reports whether the members that stay are known to lack the space for all
// replicas. While one of them does not report its space, the last finding stands.
func (c *Capacity) RemovalBlocked() bool {
	if c.blocked == nil {
		_, measured := c.sizes(c.forCopies, nil)
		c.blocked = new(c.Shortfall(0) > 0 || measured == 0 && c.layout.RemovalWaits)
	}
	return *c.blocked
}

// Crowded reports whether any member is short of space.
func (c *Capacity) Crowded() bool {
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
func (c *Capacity) forWrites(a *account) int64 {
	return max(min(a.size/writesDivisor, c.tightest/4*3), 0)
}

// findTightest sets the fields tightest and overQuota. It skips a member whose disk is full,
// because writes then depend on the space of the others.
func (c *Capacity) findTightest() {
	c.tightest = Unlimited
	for id, m := range c.members {
		if d := c.After(id, Item{}); m.items == len(c.layout.Shards)+len(c.layout.Tenants) && d.Free >= 0 {
			c.tightest, c.overQuota = min(c.tightest, d.Left()), c.overQuota || c.layout.NoSpace && d.OverQuota()
		}
	}
}

// forCopies is the limit up to which copies fill an account.
func (c *Capacity) forCopies(m *memberSpace, a *account) int64 {
	kept := c.forWrites(a)
	if a == m.disk {
		kept = max(kept, m.fullnessMargin)
	} else if c.overQuota {
		return Unlimited
	}
	return max(a.size-kept, min(a.data-a.leaving, a.size))
}

// These constants are fullness values.
const (
	// Up to ample, placement ignores sizes.
	ample = 0.4
	// Above crowded, data moves to emptier members. The other half of the space absorbs the writes
	// that arrive meanwhile.
	crowded = 0.5
	// No move fills a member above ceiling. The rest is for compactions.
	fullnessCeiling = 0.9
	// fullnessMargin keeps temporary files and estimation errors from causing moves.
	fullnessMargin = 0.05
)

// An item is not worth moving if it is smaller than 1/negligibleDivisor of the average item.
const negligibleDivisor = 16

// fullness returns the fullness of a receiver after it has received that many bytes.
func (a *account) fullness(received int64) float64 {
	return a.fullnessWith(a.data+a.arrivingSurplus+received, a.surplus)
}

// lastingFullness returns the fullness of a giver, without the data that will leave anyway.
func (a *account) lastingFullness() float64 { return a.fullnessWith(a.data-a.leaving, 0) }

// fullnessWith returns the fullness for the given amounts of data and of surplus. A disk that is
// low on space counts as full in any case, because freeing the surplus also needs space.
func (a *account) fullnessWith(data, surplus int64) float64 {
	if data >= a.size || a.size <= 0 {
		return 1
	}
	f := float64(data+surplus) / float64(a.size+a.surplus)
	if a.low > 0 {
		f = max(f, 1-float64(a.size-data)/float64(a.low))
	}
	return f
}

// Pressure returns the fullness of a member that should give data away, and otherwise 0.
func (c *Capacity) Pressure(id uint64) (f float64) {
	c.eachAccount(id, Item{}, func(a *account) { f = max(f, a.lastingFullness()) })
	if f <= crowded {
		return 0
	}
	return f
}

// Rank orders the possible receivers of an item; lower is better. It is 0 for all members with
// ample space. Members that are about equally full have the same rank.
func (c *Capacity) Rank(id uint64, item Item) int {
	f := ample
	c.eachAccount(id, item, func(a *account) { f = max(f, a.fullness(item.Bytes)) })
	return int(math.Ceil((f - ample) / fullnessMargin))
}

// Relieves reports whether an item should move for lack of space.
func (c *Capacity) Relieves(from, to uint64, item Item) bool {
	giver, receiver := c.compare(from, to, item)
	return giver > crowded && receiver <= min(giver-fullnessMargin, fullnessCeiling)
}

// MayRelieve is a quick check that is false if Relieves is false for all items.
func (c *Capacity) MayRelieve(from, to uint64) bool {
	if !c.Measured(from) || !c.Measured(to) {
		return false
	}
	disk := c.members[to].disk
	if disk == c.members[from].disk {
		return from != to && c.members[from].quota != nil
	}
	return disk.fullness(0) <= c.Pressure(from)-fullnessMargin
}

// Allows reports whether an item may move just to even out the members' counts.
func (c *Capacity) Allows(from, to uint64, item Item) bool {
	_, receiver := c.compare(from, to, item)
	return receiver <= ample
}

// Tolerates reports whether an item may move to spread load. The receiver must not become so much
// fuller than the giver that data would move back.
func (c *Capacity) Tolerates(from, to uint64, item Item) bool {
	_, receiver := c.compare(from, to, item)
	return receiver <= min(max(crowded, c.Pressure(from)+fullnessMargin/2), fullnessCeiling)
}

// compare returns the giver's fullness before a move and the receiver's after it. It considers only
// the accounts that the move changes noticeably.
func (c *Capacity) compare(from, to uint64, item Item) (giver, receiver float64) {
	if !c.Measured(from) || !c.Fits(to, item) || c.members[to].disk.fullness(item.Bytes) > fullnessCeiling {
		return 0, 1
	}
	c.eachAccount(from, item, func(a *account) {
		if a != c.members[to].disk && item.Bytes >= (a.data-a.leaving)/max(a.items, 1)/negligibleDivisor {
			giver = max(giver, a.lastingFullness())
		}
	})
	c.eachAccount(to, item, func(a *account) {
		if a != c.members[from].disk {
			receiver = max(receiver, a.fullness(item.Bytes))
		}
	})
	return giver, receiver
}

// Lasts returns how long the measurement is good for noticing that a member fills up: about the
// time in which a fast writer could use up the space of the member that has the least.
func (c *Capacity) Lasts() time.Duration {
	const bytesPerSecond, minSeconds, maxSeconds = 256 << 20, 2, 60
	seconds := int64(maxSeconds)
	for id := range c.members {
		seconds = min(seconds, c.After(id, Item{}).Left()/bytesPerSecond)
	}
	return time.Duration(max(seconds, minSeconds)) * time.Second
}
