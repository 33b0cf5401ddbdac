package replication

import (
	"cmp"
	"strings"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Space is a measurement of the members' free disk space and of the data that may be copied to
// them. All sizes are in bytes.
type Space struct {
	// Disks omits the members that did not respond, or whose disk hangs.
	Disks   map[uint64]Disk
	Shards  map[uint64]int64
	Tenants map[uint32]int64
	// Held is how much of a shard was already on a member's disk.
	Held map[Copy]int64
	// Stuck holds the copies that wait for disk space, or have made no progress for minutes. Failed
	// holds the copies that were stuck recently (see Failures).
	Stuck, Failed map[Copy]bool
	// Unresponsive holds the running members that Disks omits, and for how long they have been
	// omitted (see Failures). Such a member cannot report that its copies are stuck.
	Unresponsive map[uint64]time.Duration
	// Records are the tenants' records at the time of the measurement. They may be omitted if the
	// measurement is used at once.
	Records []*kvdpb.Tenant
}

// Unlimited is the free space of a member that cannot measure its disk, and so accepts any copy.
const Unlimited = 1 << 54

// NewSpace returns an empty measurement.
func NewSpace() *Space {
	return &Space{
		Disks: map[uint64]Disk{}, Shards: map[uint64]int64{}, Held: map[Copy]int64{}, Stuck: map[Copy]bool{},
		Unresponsive: map[uint64]time.Duration{},
	}
}

// LostAfter is how long a member must be down or unresponsive before the copies to it are canceled.
const LostAfter = time.Minute

// Stopped reports whether a copy is stuck, or its receiver has been unresponsive for too long.
func (s *Space) Stopped(c Copy) bool {
	return s.Stuck[c] || s.Unresponsive[c.Member] >= LostAfter
}

// AddReport records a member's disk and its copies in progress. Fill in Shards first.
func (s *Space) AddReport(member uint64, report *kvdpb.MemberReport) {
	if report.DiskHung {
		s.Unresponsive[member] = 0
		return
	}
	disk := Disk{Free: Unlimited, Stored: report.StoreBytes, Quota: report.QuotaBytes, Surplus: max(report.SurplusBytes, 0)}
	if len(report.Disks) > 0 {
		d := report.Disks[0] // the disk of the data directory
		disk.Free, disk.Total, disk.FileSystem = min(d.Free-d.Reserve, Unlimited), d.Total, d.FileSystem
		disk.Margin = diskutil.CopyMargin(d.Reserve)
	}
	for _, d := range report.Disks {
		// Until both the data disk and the WAL disk have 1.25 times their reserve, the member
		// accepts no new replica, and its replicas may be paused.
		if d.Free-d.Reserve < d.Reserve/4 {
			disk.Free = min(disk.Free, -1)
		}
	}
	for _, c := range report.Copies {
		if c.Tenant != "" {
			continue
		}
		// Whatever a copy brings beyond the size of its shard belongs to other shards.
		key, size := Copy{Shard: c.Shard, Member: member}, cmp.Or(s.Shards[c.Shard], c.TotalBytes)
		s.Held[key] += min(c.DoneBytes, size)
		disk.Surplus += max(c.DoneBytes-size, 0)
		disk.ArrivingSurplus += max(c.TotalBytes-max(c.DoneBytes, size), 0)
		// The receiver has the last word, because only it knows the size of the copy's files.
		rejected := strings.Contains(c.Waiting, diskutil.ErrNoSpaceForCopy.Error())
		s.Stuck[key] = c.Stalled || rejected || c.Waiting != "" && !disk.With(max(c.TotalBytes, size)-c.DoneBytes).Accepts()
	}
	s.Disks[member] = disk
}

// Copy identifies a member's replica of a shard.
type Copy struct{ Shard, Member uint64 }

// Disk is the space of one member.
type Disk struct {
	// Free is the space above the disk reserve, and Stored the size of the member's replicas. Free
	// is negative if any disk of the member is too full for copies.
	Free, Stored int64
	// Margin is the part of Free that the member gives to no copy.
	Margin int64
	// Quota limits Stored. Zero means no limit.
	Quota int64
	// Shards is the sum of the member's entries in Space.Held, or 0 if some are missing. Unlike
	// Stored, which members cache, it reflects the latest moves.
	Shards int64
	// Surplus is the space that the member's replicas use temporarily. It is not part of Free.
	// ArrivingSurplus is the part of Free that the copies in progress will add to it.
	Surplus, ArrivingSurplus int64
	// Total is the size of the file system, and FileSystem its ID. Each is 0 if it is unknown.
	Total      int64
	FileSystem uint64
}

// headroomDivisor defines the free space that a member needs for compactions and growth, as a
// fraction of its data.
const headroomDivisor = 4

// With returns the disk after it has received a copy of the given size.
func (d Disk) With(bytes int64) Disk {
	d.Free, d.Stored = d.Free-bytes, d.Stored+bytes
	return d
}

// Accepts reports whether the member would have accepted the copies that were added with With.
func (d Disk) Accepts() bool { return d.Free >= d.Margin }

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

// failureMemory is how long a member is the last choice for a shard whose copy was stuck there.
const failureMemory = 10 * time.Minute

// Failures remembers stuck copies. A canceled copy leaves no trace in the cluster state, so the
// scheduler would otherwise choose the same receiver again. The zero value is ready, and safe for
// concurrent use.
type Failures struct {
	mu    sync.Mutex
	stuck map[Copy]time.Time
	// unresponsive holds the time since which every measurement has omitted a running member.
	unresponsive map[uint64]time.Time
}

// Observe records the stuck copies of a measurement, and fills in its field Failed and the
// durations in Unresponsive.
func (f *Failures) Observe(s *Space, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.stuck == nil {
		f.stuck = map[Copy]time.Time{}
	}
	for c, stuck := range s.Stuck {
		if stuck {
			f.stuck[c] = now
		}
	}
	since := map[uint64]time.Time{}
	for member := range s.Unresponsive {
		began, known := f.unresponsive[member]
		if !known {
			began = now
		}
		since[member], s.Unresponsive[member] = began, now.Sub(began)
	}
	f.unresponsive = since
	s.Failed = map[Copy]bool{}
	for c, at := range f.stuck {
		if now.Sub(at) < failureMemory {
			s.Failed[c] = true
		} else {
			delete(f.stuck, c)
		}
	}
}
