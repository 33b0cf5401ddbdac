package host

import (
	"context"
	"slices"
	"sync/atomic"

	"github.com/kvd-io/kvd/internal/scarce"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/logstore"
	"github.com/kvd-io/kvd/server/descriptors"
	"github.com/kvd-io/kvd/server/internal/fitness"
	"github.com/kvd-io/kvd/server/internal/joining"
	"github.com/kvd-io/kvd/server/space"
)

// disks are where the data directory lies and, if it has a directory of its own, the raft log.
type Disks struct {
	// wal is the raft log's own directory; empty for none.
	wal string
	// dirs are the directories, and ballasts hold room back on their disks.
	Dirs     []string
	ballasts []*space.Ballast
	// gaveUp is set once writes no longer wait for space.
	gaveUp atomic.Bool
	// detach keeps the end of the startup context from calling stopWaiting.
	detach    func() bool
	LastWrite LastWrite
	// Health judges the write latency of the Raft log. Package monitor feeds it.
	Health fitness.Disk
}

// openDisks finds the ballast of the disks. A member that was here before gives some of it up if it
// finds no room to start with, or waits for room, until ctx ends.
func (h *Host) openDisks(ctx context.Context) error {
	wal, err := joining.WALDir(h.Config)
	if err != nil {
		return err
	}
	d := &Disks{wal: wal, Dirs: []string{h.Config.DataDir}, Health: fitness.Disk{Election: h.Config.ElectionTimeout}}
	if wal != "" {
		d.Dirs = append(d.Dirs, wal)
	}
	for _, dir := range d.Dirs {
		b := space.NewBallast(dir, h.Log.Named("space"))
		d.ballasts = append(d.ballasts, b)
		h.OnClose(b.Close)
	}
	h.Disks = d
	d.detach = context.AfterFunc(ctx, d.stopWaiting)
	if h.Dir.Stamp() != nil {
		d.awaitStartupSpace()
	}
	return context.Cause(ctx)
}

// awaitStartupSpace returns when there is room in the data directory for what must be written.
func (d *Disks) awaitStartupSpace() { d.ballasts[0].Ready() }

// awaitSpace waits for space after a write to the data directory has failed. It returns false once
// the member is shutting down.
func (d *Disks) awaitSpace() bool {
	d.ballasts[0].Full(true)
	return !d.gaveUp.Load()
}

// reserveBallast holds ballast from now on: the directories are this member's.
func (d *Disks) reserveBallast() {
	for i, b := range d.ballasts {
		b.Start(d.ballasts[:i]...)
	}
}

// stopWaiting has writes fail that wait for room.
func (d *Disks) stopWaiting() {
	d.gaveUp.Store(true)
	for _, b := range d.ballasts {
		b.GiveUp()
	}
}

// Waiting tells whether writes wait for room.
func (d *Disks) Waiting() bool { return slices.ContainsFunc(d.ballasts, (*space.Ballast).Waits) }

func (d *Disks) BallastBytes() int64 {
	sum := int64(0)
	for _, b := range d.ballasts {
		sum += b.Held()
	}
	return sum
}

func (d *Disks) Space() ([]space.Disk, error) { return space.RoomWith(d.ballasts) }

// storeFS is the file system of the stores in the data directory.
func (d *Disks) storeFS(files *descriptors.Budget) logstore.FS { return relieved(d.ballasts[0], files) }

// logFS is the file system of the raft log, part of which may lie on a disk of its own.
func (d *Disks) logFS(files *descriptors.Budget) logstore.FS {
	if d.wal == "" {
		return d.storeFS(files)
	}
	return scarce.Within(d.wal, relieved(d.ballasts[1], files), d.storeFS(files))
}

func relieved(b *space.Ballast, files *descriptors.Budget) logstore.FS {
	return scarce.New(nil, scarce.Relief{Full: b.Full, Free: b.Free, Crowded: files.Crowded})
}

// logMemtableBytes limits the Raft log in memory, which the next start has to write to disk.
func (d *Disks) logMemtableBytes() int64 {
	return space.MemtableShare(d.Dirs[0], multiraft.MaxLogMemtable)
}
