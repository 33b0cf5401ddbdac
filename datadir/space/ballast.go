package space

import (
	"context"
	"errors"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/internal/diskfs"
	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// The ballast's size is the smaller of maxBallast and 1/ballastShare of the disk. That is less
	// than the free space that a member keeps by default (the disk reserve). It is still enough to
	// flush the memtables at startup, because their size is at most [MemtableShare].
	maxBallast   = 128 << 20
	ballastShare = 32
	// ballastSteps is the number of steps in which the ballast is released.
	ballastSteps = 4
	// A write that found the disk full is retried once the smaller of maxEnough and 1/enoughShare
	// of the disk is free.
	maxEnough   = 4 << 20
	enoughShare = 256
	// These intervals apply while the disk is full. spacePollInterval is how often a write that
	// must not fail checks for free space. noSpacePause is how long any other write pauses.
	spacePollInterval = 100 * time.Millisecond
	noSpacePause      = time.Second
	// quotaPause is the delay between attempts to grow the ballast file back to its full size after
	// a file system quota was hit.
	quotaPause = 5 * time.Second
)

// Ballast is a file that reserves disk space while space is available. When the disk is full, the
// file is shrunk step by step to make room for writes that must not fail. The member can therefore
// keep running, or start, on a full disk: it serves reads and deletes, and reports the problem.
// Once the ballast is used up, those writes wait until an operator frees space.
//
// The ballast counts as free space, so --disk-reserve-bytes means the same with or without it. The
// file grows back to its full size once twice that size is free.
//
// Under a file system quota, writes fail although the operating system reports free space. Ballast
// therefore tests for free space by allocating it. Once a quota was hit, the disk counts as full
// until there is room for the whole ballast plus a quarter of its size.
type Ballast struct {
	dir string
	log *zap.Logger
	// on points to the Ballast whose file reserves space on this directory's disk. That is this
	// Ballast itself, unless two directories share a disk.
	on atomic.Pointer[Ballast]

	// mu is held while the file is changed. held is the file's allocated size in bytes.
	mu   sync.Mutex
	held atomic.Int64
	// waiting counts the writes that wait for free space.
	waiting atomic.Int64
	// The flag b.quota is set once a file system quota is known to allow less space than the
	// operating system reports as free. The flag b.doubted is set while such a quota is suspected,
	// but no test allocation has checked that yet.
	quota, doubted atomic.Bool
	// size is the ballast's full size, or 0 if that has not been determined yet.
	size int64
	// allocate is the package function allocate. Tests replace it.
	allocate func(f *os.File, held, size int64) error
	// again is the earliest time for the next attempt to grow the ballast file back to its full
	// size after a file system quota was hit.
	again time.Time
	// fullAt is when a write last found the disk full. nextRelease is the latest time for the next
	// release of surplus ballast (surplus.go).
	fullAt      atomic.Pointer[time.Time]
	nextRelease time.Time

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// NewBallast adopts the ballast file of an earlier run, if any. It reserves no space until Start,
// and the directory need not exist until then.
func NewBallast(dir string, log *zap.Logger) *Ballast {
	b := &Ballast{dir: dir, log: log, allocate: allocate}
	b.on.Store(b)
	b.held.Store(allocated(b.file()))
	b.doubted.Store(true)
	if st, err := os.Stat(b.file()); err == nil && st.Size() > b.held.Load() {
		// A sparse ballast file means that the previous run hit a file system quota; see
		// rememberQuota.
		b.size = st.Size()
		b.quota.Store(true)
	}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	return b
}

// Start maintains the ballast file in the background. before lists the ballasts of other
// directories. If one of them is on the same disk and b has no file yet, b shares that ballast
// instead of creating its own.
func (b *Ballast) Start(before ...*Ballast) {
	for _, o := range before {
		if b.held.Load() == 0 && sameDisk(b.dir, o.dir) {
			b.on.Store(o.on.Load())
			return
		}
	}
	b.wg.Go(func() {
		for range timeutil.Every(b.ctx, interval) {
			b.take()
		}
	})
}

// GiveUp stops all waiting for disk space, so the waiting writes fail.
func (b *Ballast) GiveUp() { b.cancel() }

// Close makes all writes that are waiting for disk space fail. It returns once the goroutine that
// maintains the ballast file has stopped.
func (b *Ballast) Close() {
	b.GiveUp()
	b.wg.Wait()
}

// MeasureWithBallast returns the size and the free space of each ballast's disk. Unlike [Measure],
// it counts the ballast file as free space.
func MeasureWithBallast(ballasts []*Ballast) ([]Disk, error) {
	var disks []Disk
	for _, b := range ballasts {
		d, err := Measure(b.dir)
		if err != nil {
			return nil, err
		}
		on := b.on.Load()
		for i := range d {
			if on.quota.Load() {
				d[i].Free = 0
			}
			d[i].Free += on.held.Load()
		}
		disks = append(disks, d...)
	}
	return disks, nil
}

// Held returns the allocated size of this directory's ballast file, in bytes.
func (b *Ballast) Held() int64 { return b.held.Load() }

// Free returns the free bytes on the disk, not counting the ballast.
func (b *Ballast) Free() int64 {
	if b.on.Load().quota.Load() {
		return 0
	}
	if disk, ok := b.disk(); ok {
		return disk.Free
	}
	return math.MaxInt64
}

func (b *Ballast) disk() (Disk, bool) {
	disks, err := Measure(b.dir)
	if err != nil || len(disks) != 1 {
		return Disk{}, false
	}
	return disks[0], true
}

// Full is called when a write has failed because the disk is full. It releases ballast until there
// is enough space. If no ballast is left, it blocks an urgent write until there is space, and
// pauses any other write briefly.
func (b *Ballast) Full(urgent bool) {
	b.on.Load().doubted.Store(true)
	b.on.Load().fullAt.Store(new(time.Now()))
	b.await(urgent)
}

func (b *Ballast) await(urgent bool) {
	waits := false
	b.waiting.Add(1)
	defer b.waiting.Add(-1)
	for b.ctx.Err() == nil {
		noInodes := diskfs.OutOfInodes(b.dir) // releasing the ballast would not help
		switch {
		case !noInodes && b.enough():
			if waits {
				b.log.Info("disk space is available again: resuming writes", zap.String("dir", b.dir))
			}
			return
		case !noInodes && b.on.Load().give():
			continue
		case !urgent:
			b.rest(noSpacePause)
			return
		case !waits && noInodes:
			b.log.Error("the disk has no free inodes: writes to new files wait until inodes are available", zap.String("dir", b.dir))
			waits = true
		case !waits:
			b.log.Error("the disk is full and the ballast is used up: writes wait until disk space is available",
				zap.String("dir", b.dir))
			waits = true
		}
		b.rest(spacePollInterval)
	}
}

// Waits reports whether writes are blocked until an operator frees space.
func (b *Ballast) Waits() bool { return b.waiting.Load() > 0 }

// Ready blocks until the disk has enough space to write small files, and releases ballast if
// necessary.
func (b *Ballast) Ready() { b.await(true) }

func (b *Ballast) rest(d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-b.ctx.Done():
	}
}

// enough reports whether there is enough free space for a write.
func (b *Ballast) enough() bool {
	disk, ok := b.disk()
	if !ok {
		return true
	}
	need := enoughFor(disk)
	return disk.Free >= need && b.on.Load().proves(need)
}

// enoughFor returns the free bytes at which a write that found the disk full is retried.
func enoughFor(disk Disk) int64 { return min(maxEnough, disk.Total/enoughShare) }

// proves reports whether need bytes can really be allocated. It tests this only if a file system
// quota is suspected, and otherwise returns true.
func (b *Ballast) proves(need int64) bool {
	if !b.doubted.Load() {
		return true
	}
	if err := b.try(need); err != nil {
		if !diskfs.OutOfInodes(b.dir) && !b.quota.Swap(true) {
			b.log.Warn("a file system quota allows less space than the disk has free", zap.String("dir", b.dir), zap.Error(err))
		}
		return false
	}
	b.doubted.Store(false)
	return true
}

// try tests for free space by briefly allocating bytes in a temporary file. The file is unlinked
// first, because under a quota some file systems can delete a file but not truncate it. try returns
// only out-of-space errors.
func (b *Ballast) try(bytes int64) error {
	name := b.file() + ".tmp"
	f, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY, 0o600)
	if err == nil {
		err = errors.Join(os.Remove(name), b.allocate(f, 0, bytes), f.Close())
		syncDisk(b.dir)
	}
	if errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.ENOSPC) {
		return err
	}
	return nil
}

func (b *Ballast) file() string { return filepath.Join(b.dir, datadir.BallastName) }

// ballastFor returns the ballast size for a disk of the given size.
func ballastFor(total int64) int64 { return min(maxBallast, total/ballastShare) }

// give frees disk space by shrinking the ballast file by 1/ballastSteps of its full size. It
// returns false if nothing could be freed.
func (b *Ballast) give() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	held := b.held.Load()
	if held == 0 {
		return false
	}
	if b.size == 0 {
		b.size = held
		if disk, ok := b.disk(); ok { // the file may have a surplus
			b.size = min(held, ballastFor(disk.Total))
		}
	}
	left, err := b.cut(max(held-b.size/ballastSteps-1, 0))
	if err != nil {
		b.log.Error("could not release the ballast", zap.String("file", b.file()), zap.Error(err))
		return false
	}
	b.held.Store(left)
	b.log.Warn("the disk is full: released part of the ballast", zap.String("file", b.file()),
		zap.Int64("given-bytes", held-left), zap.Int64("left-bytes", left))
	return true
}

// cut truncates the ballast file to size. Truncating can fail under a file system quota, and cut
// then removes the file instead. Afterward it syncs the disk, because some file systems reuse freed
// blocks only after a sync.
func (b *Ballast) cut(size int64) (left int64, err error) {
	err = os.Truncate(b.file(), size)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil // the file was removed, which is harmless
	}
	if err != nil {
		size, err = 0, os.Remove(b.file())
	}
	if err != nil {
		return 0, err
	}
	syncDisk(b.dir)
	if b.quota.Load() {
		b.rememberQuota()
	}
	return size, nil
}

// rememberQuota tells the next process that a file system quota was hit, by extending the ballast
// file to its full size as a sparse file. That uses no space, and a failure is harmless.
func (b *Ballast) rememberQuota() {
	if f, err := os.OpenFile(b.file(), os.O_CREATE|os.O_WRONLY, 0o600); err == nil {
		_ = f.Truncate(b.size)
		_ = f.Close()
	}
}

// take grows the ballast file back to its full size if there is plenty of free space.
func (b *Ballast) take() {
	disk, ok := b.disk()
	if !ok || diskfs.OutOfInodes(b.dir) {
		return // both are reported elsewhere
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	held := allocated(b.file())
	b.held.Store(held)
	quota := b.quota.Load()
	want := ballastFor(disk.Total)
	if b.size > 0 {
		want = min(want, b.size)
	}
	missing := want - held
	if -missing > want/ballastSteps {
		b.releaseSurplusLocked(disk, want)
		return
	}
	if !quota && missing <= 0 || disk.Free < missing+want || time.Now().Before(b.again) {
		return
	}
	switch {
	case quota:
		b.again = time.Now().Add(quotaPause)
		if b.try(max(missing, 0)+want/ballastSteps) != nil {
			return
		}
	case b.size == 0:
		// This is the first allocation, and a file system quota may already limit the space. Halve
		// the ballast's size until a test allocation shows that there is room for twice that size.
		for least := want / enoughShare; want > least && b.try(missing+want) != nil; missing = want - held {
			want /= 2
		}
		if missing <= 0 {
			return
		}
	}
	b.size = want
	f, err := os.OpenFile(b.file(), os.O_CREATE|os.O_WRONLY, 0o600)
	if err == nil {
		if err = b.allocate(f, held, want); err != nil {
			err = errors.Join(err, f.Truncate(held))
		}
		err = errors.Join(err, f.Close())
	}
	b.held.Store(allocated(b.file()))
	if err != nil {
		b.log.Debug("could not take the ballast", zap.String("file", b.file()), zap.Error(err))
		return
	}
	b.quota.Store(false)
	b.log.Info("reserved disk space as ballast, to be released if the disk fills up",
		zap.String("file", b.file()), zap.Int64("bytes", want))
}

// MemtableShare caps a memtable budget of the given bytes at 1/64 of the disk that holds dir, but
// not below 1 MiB. On a small disk, the memtables can then still be flushed into the space that the
// ballast reserves.
func MemtableShare(dir string, bytes int64) int64 {
	const share, least = 2 * ballastShare, 1 << 20
	disks, err := Measure(dir)
	if err != nil || len(disks) != 1 {
		return bytes
	}
	return min(bytes, max(disks[0].Total/share, least))
}
