package replication

import (
	"cmp"
	"maps"
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// minTenantCopies is the number of members that every tenant gets, if there are enough hosts.
const minTenantCopies = 3

// Stored returns the size of the data on disk, including tenants and counting one replica.
func (c *Capacity) Stored() int64 { return c.stored }

// sumShards returns the size of one replica of all shards.
func (c *Capacity) sumShards() int64 {
	var reported, shards int64
	var each []int64
	for id := range c.members {
		reported += c.space.Disks[id].Stored
		each = append(each, c.space.Disks[id].Stored)
	}
	replicas, complete := int64(max(c.layout.Replicas, 1)), true
	for _, d := range c.layout.Shards {
		size, known := c.space.Shards[d.Shard]
		shards, complete = shards+size, complete && known
	}
	if !complete {
		shards = max(shards, reported/replicas)
		// The average is too low while replicas are missing or outdated, but a quorum is current.
		if quorum := Quorum(int(replicas)); len(each) >= quorum {
			slices.Sort(each)
			shards = max(shards, each[len(each)-quorum])
		}
	}
	return shards
}

// sumTenantCopies returns the size of all members that the tenants need. That includes the members
// that are missing, or are still on a host that is being removed.
func (c *Capacity) sumTenantCopies() (bytes int64) {
	hosts := 0
	for _, m := range c.layout.Members {
		if !m.Learner && m.Name != "" {
			hosts++
		}
	}
	for _, t := range c.layout.Tenants {
		copies := 0
		for _, tenantMember := range t.Seats {
			if tenantMember.State == kvdpb.Seat_SEATED || tenantMember.State == kvdpb.Seat_JOINING {
				copies++
			}
		}
		bytes += c.space.Tenants[t.Number] * int64(min(max(copies, minTenantCopies), hosts))
	}
	return bytes
}

// ReplicaLimit returns the highest replica count for which the members have the space, in any zone.
// It is 0 if that is unknown, or if every member could hold a replica of all data. It is never
// lower than the count that all shards already have.
func (c *Capacity) ReplicaLimit() int {
	zones, members := c.sizes(c.forCopies, nil)
	var tenants int64
	for _, t := range c.layout.Tenants {
		tenants += c.space.Tenants[t.Number]
	}
	space := usable(slices.Concat(zones...), c.shards+tenants)
	existing := members
	for _, d := range c.layout.Shards {
		existing = min(existing, Voters(d, c.Measured))
	}
	for replicas := max(existing, 1) + 1; replicas <= members; replicas++ {
		tenantCopies := min(minTenantCopies, members)
		if replicas >= Large {
			tenantCopies = Large
		}
		if c.shards*int64(replicas)+tenants*int64(tenantCopies) > space {
			return replicas - 1
		}
	}
	return 0
}

// Remaining returns how much Stored could grow if the replicas were placed ideally, while they stay
// spread over the zones. known is false unless all members that can hold replicas were measured.
func (c *Capacity) Remaining() (bytes int64, known bool) {
	zones, members := c.sizes(func(_ *memberSpace, a *account) int64 { return a.size }, nil)
	if members == 0 {
		return 0, false
	}
	fits, tooMuch := int64(0), int64(Unlimited)
	for tooMuch-fits > 1 {
		if middle := (fits + tooMuch) / 2; holds(zones, min(max(c.layout.Replicas, 1), members), middle) {
			fits = middle
		} else {
			tooMuch = middle
		}
	}
	return max(fits-c.Stored(), 0), true
}

// Shortfall returns how many bytes of a member's data fit on no other member, in any zone. It is 0
// if that is unknown, or if the member's removal lowers the replica count and so copies nothing.
func (c *Capacity) Shortfall(id uint64) int64 {
	zones, members := c.sizes(c.forCopies, []uint64{id})
	if members < c.layout.Replicas {
		return 0
	}
	missing := c.missing(zones, c.layout.Replicas)
	if m := c.members[id]; m != nil {
		missing = min(missing, c.space.Disks[id].Stored+m.tenants)
	}
	return missing
}

// RepairShortfall returns how many bytes repair could not place if the given members failed. It is
// 0 if that is unknown, or if every member already has a replica of every shard.
func (c *Capacity) RepairShortfall(failed []uint64) int64 {
	zones, members := c.sizes(c.forOutageOf(failed), failed)
	if _, all := c.sizes(c.forCopies, nil); all <= c.layout.Replicas {
		return 0
	}
	return c.missing(zones, min(c.layout.Replicas, members))
}

// Largest returns the n members that can hold the most data. It omits learners.
func (c *Capacity) Largest(n int) []uint64 {
	sizes := map[uint64]int64{}
	for _, listed := range c.layout.Members {
		if m := c.members[listed.Id]; m != nil && !listed.Learner {
			sizes[listed.Id] = c.size(m, c.forCopies, 1)
		}
	}
	ids := slices.SortedFunc(maps.Keys(sizes), func(a, b uint64) int { return cmp.Or(cmp.Compare(sizes[b], sizes[a]), cmp.Compare(a, b)) })
	return ids[:min(n, len(ids))]
}

// missing returns how many bytes of that many replicas of all data exceed the given sizes.
func (c *Capacity) missing(zones [][]int64, replicas int) int64 {
	return max(c.Stored()*int64(replicas)-usable(slices.Concat(zones...), c.Stored()), 0)
}

// limit returns how much data one of a member's accounts can hold.
type limit func(m *memberSpace, a *account) int64

// size returns how much data a member can hold if that many members share its disk.
func (c *Capacity) size(m *memberSpace, of limit, sharing int64) int64 {
	size := max(of(m, m.disk)+m.disk.surplus, 0) / sharing
	if m.quota != nil {
		size = min(size, of(m, m.quota)+m.tenants)
	}
	return size
}

// sizes returns how much data each member that is not in except can hold, grouped by zone. A member
// without a zone is its own zone. The result is empty if any size is unknown.
func (c *Capacity) sizes(of limit, except []uint64) (zones [][]int64, members int) {
	var grouped [][]*memberSpace
	index, sharing := map[string]int{}, map[*account]int64{}
	for _, listed := range c.layout.Members {
		if slices.Contains(except, listed.Id) || listed.Learner || listed.Name == "" {
			continue
		}
		m := c.members[listed.Id]
		if m == nil || m.disk.size >= Unlimited && m.quota == nil {
			return nil, 0
		}
		if _, seen := index[listed.Zone]; !seen || listed.Zone == "" {
			index[listed.Zone], grouped = len(grouped), append(grouped, nil)
		}
		grouped[index[listed.Zone]] = append(grouped[index[listed.Zone]], m)
		sharing[m.disk]++
		members++
	}
	zones = make([][]int64, len(grouped))
	for i, zone := range grouped {
		for _, m := range zone {
			zones[i] = append(zones[i], c.size(m, of, sharing[m.disk]))
		}
	}
	return zones, members
}

// usable returns how much of the members' space a store of the given size can use. No member holds
// more than one replica of it.
func usable(sizes []int64, store int64) (sum int64) {
	for _, size := range sizes {
		sum += min(size, store)
	}
	return sum
}

// holds reports whether the zones can hold a store of the given size. They must have at least as
// many members as there are replicas.
func holds(zones [][]int64, replicas int, store int64) bool {
	// In an even spread, each zone with enough members has perZone or perZone-1 replicas of a
	// shard.
	perZone := 0
	for placed := 0; placed < replicas; perZone++ {
		for _, sizes := range zones {
			if len(sizes) > perZone {
				placed++
			}
		}
	}
	var total int64
	for _, sizes := range zones {
		space := usable(sizes, store)
		if space < int64(min(len(sizes), perZone-1))*store {
			return false
		}
		total += min(space, int64(perZone)*store)
	}
	return total >= int64(replicas)*store
}

const (
	// A full member should hold at least shardsPerMember shards. One move then changes its fullness
	// by little more than the margin, and a copy fits into the space above the ceiling.
	shardsPerMember = 16
	// Below minShardLimit, a shard's Raft log and memtables would outweigh its data. maxShardLimit
	// bounds the duration of a copy.
	minShardLimit, maxShardLimit = 16 << 20, 8 << 30
	// A member below 1/tinyDivisor of the average size adds too little space to justify more
	// shards.
	tinyDivisor = 4
)

// ShardLimit returns the size, including history, above which a shard is too large to move. sizes
// lists how much data each member can hold, and may be empty.
func ShardLimit(sizes []int64, replicas int) int64 {
	if len(sizes) == 0 {
		return maxShardLimit
	}
	// A few huge members cannot be filled, because the other replicas must fit somewhere too.
	sizes = slices.Sorted(slices.Values(sizes))
	average := usable(sizes, sizes[max(len(sizes)-max(replicas, 1), 0)]) / int64(len(sizes))
	return min(max(max(sizes[0], average/tinyDivisor)/shardsPerMember, minShardLimit), maxShardLimit)
}
