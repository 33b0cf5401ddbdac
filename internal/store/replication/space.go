package replication

// Space is a measurement of the members' free disk space and of the data that may be copied to
// them. All sizes are in bytes.
type Space struct {
	// Disks omits the members that did not respond.
	Disks   map[uint64]Disk
	Shards  map[uint64]int64
	Tenants map[uint32]int64
	// Held is how much of a shard was already on a member's disk.
	Held map[Copy]int64
	// Stuck holds the copies that have stopped, and whose remainder does not fit.
	Stuck map[Copy]bool
}

// Copy identifies a member's replica of a shard.
type Copy struct{ Shard, Member uint64 }

// Disk is the space of one member.
type Disk struct {
	// Free is the space above the disk reserve, and Stored the size of the member's replicas.
	Free, Stored int64
	// Quota limits Stored. Zero means no limit.
	Quota int64
}

// headroomDivisor defines the free space that a member needs for compactions and growth, as a
// fraction of its data.
const headroomDivisor = 4

// With returns the disk after it has received a copy of the given size.
func (d Disk) With(bytes int64) Disk {
	d.Free, d.Stored = d.Free-bytes, d.Stored+bytes
	return d
}

// Left returns how much more the member can store before it raises the NOSPACE alarm.
func (d Disk) Left() int64 {
	if d.Quota > 0 {
		return min(d.Free, d.Quota-d.Stored)
	}
	return d.Free
}

// HasHeadroom reports whether the member has the space for compactions and growth. A copy that the
// cluster can do without must leave that space.
func (d Disk) HasHeadroom() bool { return d.Left() >= d.Stored/headroomDivisor }

// OverQuota reports whether the data fits on the disk, but not into the quota. The receiver of a
// copy checks only its disk.
func (d Disk) OverQuota() bool { return d.Free >= 0 && d.Left() < 0 }
