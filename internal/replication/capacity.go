package replication

import (
	"cmp"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Layout is the part of the cluster state that determines where data is stored.
type Layout struct {
	Members []*kvdpb.Member
	Shards  []*kvdpb.Descriptor
	Tenants []*kvdpb.Tenant
	// Replicas is the wanted number of replicas per shard.
	Replicas int
	// NoSpace is set while the NOSPACE alarm stops writes.
	NoSpace bool
	// RemovalWaits is set if a member's removal was last found to lack space.
	RemovalWaits bool
}

// Capacity holds the space of all members, including the effect of the copies in progress.
type Capacity struct {
	layout Layout
	space  *Space
	// members omits the members that were not measured.
	members map[uint64]*memberSpace
	// stored is the result of Stored, and shards is the part of it that is not in tenants. Planned
	// moves change neither.
	stored, shards int64
	// tightest is the least space that is left on a member that holds all data, or Unlimited.
	// overQuota is set if such a member exceeds its quota, and writes have stopped.
	tightest  int64
	overQuota bool
	// blocked caches the result of RemovalBlocked.
	blocked *bool
	// outageLimit caches the limit of MayFitInOutage.
	outageLimit limit
}

type memberSpace struct {
	// disk is shared by all members on one file system. quota is nil if the member has none.
	disk, quota *account
	// stored is the size of the member's replicas as its quota counts them, and tenants is the
	// measured size of its tenant members.
	stored, tenants int64
	// fullnessMargin is Disk.Margin. items is the number of replicas and tenant members that have
	// arrived.
	fullnessMargin int64
	items          int
}

// account is the use of one file system or quota, in bytes.
type account struct {
	// data includes the data that is arriving or leaving. size is data plus the free space.
	size, data, leaving int64
	// surplus is the space that replicas use temporarily. It is part of neither size nor data.
	// arrivingSurplus is the free space that copies in progress will use in that way.
	surplus, arrivingSurplus int64
	// low is the free space below which a disk begins to count as full even with little data.
	low int64
	// items is the number of replicas and tenant members that stay.
	items int64
}

// Item is a shard's replica or a tenant's member.
type Item struct {
	Bytes int64
	// Tenant is set for a tenant's member, which does not count toward its host's quota.
	Tenant bool
	// Unmeasured is set if Bytes is 0 because the size is unknown.
	Unmeasured bool
}

// A disk is low on space if less than 1/lowDivisor of it, and less than maxLow, is free above the
// reserve. That is twice the default reserve.
const lowDivisor, maxLow = 10, 2 << 30

// NewCapacity combines a measurement with a layout, which may be newer.
func NewCapacity(layout Layout, space *Space) *Capacity {
	c := &Capacity{layout: layout, space: space, members: make(map[uint64]*memberSpace, len(layout.Members))}
	c.addMembers()
	c.addShards()
	c.addTenants()
	c.shards = c.sumShards()
	c.stored = c.shards + c.sumTenantCopies()/int64(max(layout.Replicas, 1))
	c.findTightest()
	return c
}

func (c *Capacity) addMembers() {
	// Directories with their own quotas are on one file system, but report different sizes.
	type fileSystem struct {
		id    uint64
		total int64
	}
	shared := map[fileSystem]*account{}
	var largest int64
	for _, size := range c.space.Shards {
		largest = max(largest, size)
	}
	for _, listed := range c.layout.Members {
		d, measured := c.space.Disks[listed.Id]
		if !measured {
			continue
		}
		key, data := fileSystem{d.FileSystem, d.Total}, cmp.Or(d.Shards, d.Stored)
		if d.FileSystem == 0 || shared[key] == nil {
			shared[key] = &account{size: d.Free, low: min(d.Total/lowDivisor, maxLow)}
		}
		m := &memberSpace{disk: shared[key], stored: d.Stored, fullnessMargin: d.Margin}
		m.disk.size += data
		m.disk.data += data
		m.disk.arrivingSurplus += d.ArrivingSurplus
		if d.Free >= largest { // a replica frees its surplus by copying its own values
			m.disk.surplus += d.Surplus
		}
		if d.Quota > 0 {
			m.quota = &account{size: d.Quota, data: data}
		}
		c.members[listed.Id] = m
	}
}

func (c *Capacity) addShards() {
	for _, d := range c.layout.Shards {
		size, replaced := c.space.Shards[d.Shard], d.Changing().GetReplaces()
		for _, r := range d.Replicas {
			c.Add(r.Member, Item{Bytes: max(size-c.space.Held[Copy{Shard: d.Shard, Member: r.Member}], 0)})
			if r.Leaving && !r.Rebuild || r.Replica == replaced {
				c.Remove(r.Member, Item{Bytes: size})
			} else if m := c.members[r.Member]; m != nil && !r.Joining {
				m.items++
			}
		}
	}
	shards := make(map[uint64]*kvdpb.Descriptor, len(c.layout.Shards))
	for _, d := range c.layout.Shards {
		shards[d.Shard] = d
	}
	for held, size := range c.space.Held {
		if d := shards[held.Shard]; d != nil && d.ReplicaOn(held.Member) == nil { // moved since the measurement
			c.eachAccount(held.Member, Item{}, func(a *account) { a.leaving += size })
		}
	}
}

func (c *Capacity) addTenants() {
	measured := map[uint32]*kvdpb.Tenant{}
	for _, t := range c.space.Records {
		measured[t.Number] = t
	}
	for _, t := range c.layout.Tenants {
		item, before := c.Tenant(t.Number), cmp.Or(measured[t.Number], t).Seats
		for i, tenantMember := range t.Seats {
			m := c.members[tenantMember.Host]
			held := i < len(before) && (before[i].State == kvdpb.Seat_SEATED || before[i].State == kvdpb.Seat_LEAVING)
			if m == nil || !held && tenantMember.State == kvdpb.Seat_GONE {
				continue
			}
			if held {
				m.disk.size += item.Bytes
				m.tenants += item.Bytes
			}
			c.Add(tenantMember.Host, item)
			if tenantMember.State == kvdpb.Seat_LEAVING || tenantMember.State == kvdpb.Seat_GONE {
				c.Remove(tenantMember.Host, item)
			} else if held {
				m.items++
			}
		}
	}
}

// Shard returns a replica of a shard. Its size is 0 if it is unknown.
func (c *Capacity) Shard(id uint64) Item {
	bytes, known := c.space.Shards[id]
	return Item{Bytes: bytes, Unmeasured: !known}
}

// Tenant returns a member of a tenant. Its size is 0 if it is unknown.
func (c *Capacity) Tenant(number uint32) Item {
	bytes, known := c.space.Tenants[number]
	return Item{Bytes: bytes, Tenant: true, Unmeasured: !known}
}

// Add records that a member will receive an item.
func (c *Capacity) Add(id uint64, item Item) {
	c.eachAccount(id, item, func(a *account) { a.data, a.items = a.data+item.Bytes, a.items+1 })
	if m := c.members[id]; m != nil && !item.Tenant {
		m.stored += item.Bytes
	}
}

// Remove records that an item will leave a member.
func (c *Capacity) Remove(id uint64, item Item) {
	c.eachAccount(id, item, func(a *account) { a.leaving, a.items = a.leaving+item.Bytes, a.items-1 })
}

// eachAccount calls f for each of a member's accounts that the item counts toward.
func (c *Capacity) eachAccount(id uint64, item Item, f func(*account)) {
	if m := c.members[id]; m != nil {
		f(m.disk)
		if m.quota != nil && !item.Tenant {
			f(m.quota)
		}
	}
}

// TenantBytes returns the size of the tenant members on a host.
func (c *Capacity) TenantBytes(id uint64) (bytes int64) {
	if m := c.members[id]; m != nil {
		return m.tenants
	}
	for _, t := range c.layout.Tenants {
		for _, tenantMember := range t.Seats {
			if tenantMember.Host == id && (tenantMember.State == kvdpb.Seat_SEATED || tenantMember.State == kvdpb.Seat_LEAVING) {
				bytes += c.space.Tenants[t.Number]
			}
		}
	}
	return bytes
}

// Measured reports whether a member's space is known.
func (c *Capacity) Measured(id uint64) bool { return c.members[id] != nil }

// After returns a member's space once the copies in progress and the given item have arrived. It is
// zero for a member that was not measured.
func (c *Capacity) After(id uint64, item Item) Disk {
	m := c.members[id]
	if m == nil {
		return Disk{}
	}
	d := Disk{Free: m.disk.size - m.disk.data, Stored: m.stored, Margin: m.fullnessMargin}
	if item.Tenant {
		d.Stored = m.disk.data
	} else if m.quota != nil {
		// The size that the member has reported may be older than its last copy.
		d.Quota, d.Stored = m.quota.size, max(m.stored, m.quota.data)
	}
	return d.With(item.Bytes)
}
