package host

import (
	"context"
	"math"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/feature/health/fitness"
	"github.com/kvd-io/kvd/internal/diskfs"
	"github.com/kvd-io/kvd/internal/transfer"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/logstore"
	"github.com/kvd-io/kvd/server/descriptors"
	"github.com/kvd-io/kvd/server/joining"
)

// Disks holds the disk of the data directory and, with --wal-dir, that of the write-ahead log.
type Disks struct {
	// wal is the path of --wal-dir, or empty.
	wal string
	// stores tracks the writes of the stores if wal is set. Otherwise a hung disk stalls the Raft
	// log.
	stores *diskfs.StallFS
	// Dirs lists the data directory and, if set, the WAL directory. ballasts holds the ballast file
	// that reserves disk space in each of them.
	Dirs     []string
	ballasts []*space.Ballast
	// gaveUp is set by stopWaiting. From then on, writes to a full disk fail instead of waiting for
	// space.
	gaveUp atomic.Bool
	// detach unregisters the callback that calls stopWaiting when the startup context is canceled.
	detach    func() bool
	LastWrite LastWrite
	// Health tracks the write latency of the Raft log. The host monitor supplies the samples.
	Health fitness.Disk
}

// openDisks finds the ballast files. If the disk of an existing member is too full to start, it
// releases ballast or waits for space until ctx ends.
func (h *Host) openDisks(ctx context.Context) error {
	wal, err := joining.WALDir(h.Config)
	if err != nil {
		return err
	}
	d := &Disks{wal: wal, Dirs: []string{h.Config.DataDir}, Health: fitness.Disk{Election: h.Config.ElectionTimeout}}
	if wal != "" {
		d.Dirs, d.stores = append(d.Dirs, wal), diskfs.NewStallFS()
		h.markInUse(wal)
	}
	for _, dir := range d.Dirs {
		b := space.NewBallast(dir, h.Log.Named("space"))
		d.ballasts = append(d.ballasts, b)
		h.OnClose(b.Close)
	}
	h.Disks = d
	d.detach = context.AfterFunc(ctx, d.stopWaiting)
	if h.Dir.Identity() != nil {
		d.awaitStartupSpace()
	}
	return context.Cause(ctx)
}

// markInUse holds a shared lock on --wal-dir, which keeps kvctl adopt from deleting files there for
// another data directory. A member can run without the lock, and a new one has no such directory
// yet.
func (h *Host) markInUse(wal string) {
	if dir, err := os.Open(wal); err == nil {
		_ = unix.Flock(int(dir.Fd()), unix.LOCK_SH|unix.LOCK_NB)
		h.OnClose(func() { _ = dir.Close() }) // only releases the lock
	}
}

// awaitStartupSpace returns when the data directory has space for the writes of the startup.
func (d *Disks) awaitStartupSpace() { d.ballasts[0].Ready() }

// awaitSpace waits for space after a write to the data directory has failed. It returns false once
// the member is shutting down.
func (d *Disks) awaitSpace() bool {
	d.ballasts[0].Full(true)
	return !d.gaveUp.Load()
}

// reserveBallast starts to maintain the ballast files. Call it only after verifying that the
// directories belong to this member.
func (d *Disks) reserveBallast() {
	for i, b := range d.ballasts {
		b.Start(d.ballasts[:i]...)
	}
}

// stopWaiting makes the writes that are waiting for disk space fail, now and in the future.
func (d *Disks) stopWaiting() {
	d.gaveUp.Store(true)
	for _, b := range d.ballasts {
		b.GiveUp()
	}
}

// Waiting reports whether writes are waiting for space.
func (d *Disks) Waiting() bool { return slices.ContainsFunc(d.ballasts, (*space.Ballast).Waits) }

// keep protects space that was freed in the data directory from a program that fills the disk.
func (d *Disks) keep(bytes int64) { d.ballasts[0].Keep(bytes) }

// BallastBytes returns the total size of the ballast files.
func (d *Disks) BallastBytes() int64 {
	sum := int64(0)
	for _, b := range d.ballasts {
		sum += b.Held()
	}
	return sum
}

// Bytes returns the size and the free space of each disk.
func (d *Disks) Bytes() ([]space.Disk, error) { return space.MeasureWithBallast(d.ballasts) }

// Space is like Bytes, but reports a disk that is out of inodes as full while the cluster needs
// this member for quorum.
func (d *Disks) Space() ([]space.Disk, error) {
	disks, err := d.Bytes()
	for i := range disks {
		if d.Health.Shortage().Needed && d.Dirs[i] == d.Health.OutOfInodes() {
			disks[i].Free = 0
		}
	}
	return disks, err
}

// storeFS returns the file system of the stores.
func (d *Disks) storeFS(files *descriptors.Budget) logstore.FS {
	if d.stores == nil {
		return scarceFS(nil, d.ballasts[0], files)
	}
	return scarceFS(d.stores, d.ballasts[0], files)
}

// logFS returns the file system of the Raft log, part of which may be on another disk.
func (d *Disks) logFS(files *descriptors.Budget) logstore.FS {
	if d.wal == "" {
		return d.storeFS(files)
	}
	return diskfs.SplitAtDir(d.wal, scarceFS(nil, d.ballasts[1], files), d.storeFS(files))
}

// scarceFS wraps fs, or the operating system's file system if fs is nil.
func scarceFS(fs logstore.FS, b *space.Ballast, files *descriptors.Budget) logstore.FS {
	return diskfs.NewRetrying(fs, diskfs.Relief{Full: b.Full, Free: b.Free, Crowded: files.Crowded})
}

// logMemtableBytes returns the size limit for the Raft log's memtable.
func (d *Disks) logMemtableBytes() int64 {
	disks, err := space.Measure(d.Dirs[0])
	if err != nil || len(disks) != 1 {
		return multiraft.MaxLogMemtable
	}
	return logMemtableFor(disks[0].Total)
}

// logMemtableFor returns the size of the Raft log's memtable on a disk of the given size.
//
// The log's files have that size too. About 32 of them can hold only deleted entries: tables that
// await compaction, and files that are kept for reuse. They should take at most an eighth of the
// disk, if the minimum size allows. The next startup also needs the space to flush the memtable.
func logMemtableFor(diskBytes int64) int64 {
	const obsoleteFiles, diskDivisor, minBytes = 32, 8, 1 << 20
	return min(max(diskBytes/diskDivisor/obsoleteFiles, minBytes), multiraft.MaxLogMemtable)
}

// disksForCopies implements multiraft.Config.Disks. Copies never use the space of the ballast, even
// if the disk reserve is turned off.
func (h *Host) disksForCopies() (all []transfer.Disk) {
	disks, _ := h.Disks.Space() // the space guard reports a disk that cannot be measured
	for i, d := range disks {
		all = append(all, transfer.Disk{Free: d.Free, Reserve: max(space.ReserveOf(d, h.Config.DiskReserveBytes), h.Disks.ballasts[i].Held())})
	}
	return all
}

// copyRate implements multiraft.Config.CopyRate.
func (h *Host) copyRate() int64 { return int64(h.Roster.view().Settings.GetCopyBytesPerSecond()) }

// SpareBytes returns the space in the data directory that temporary files may use. They keep the
// same distance from the disk reserve as replica copies.
func (h *Host) SpareBytes() int64 {
	if disks := h.disksForCopies(); len(disks) > 0 {
		return disks[0].Spare()
	}
	return math.MaxInt64
}

// LastWrite holds the time at which this host last wrote to its Raft log before the current process
// started.
type LastWrite struct {
	at time.Time
	// taken holds the numbers of the clusters that have started in this run.
	taken sync.Map
}

// At returns the time of the previous process's last Raft log write, or zero.
func (l *LastWrite) At() time.Time { return l.at }

// Take returns the time of the previous process's last Raft log write, but only the first time that
// a cluster starts in this process. Later calls return zero, because the cluster may have written
// since.
func (l *LastWrite) Take(cluster uint32) time.Time {
	if _, again := l.taken.LoadOrStore(cluster, nil); again {
		return time.Time{}
	}
	return l.at
}
