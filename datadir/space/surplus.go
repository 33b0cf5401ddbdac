package space

import (
	"errors"
	"os"
	"time"

	"go.uber.org/zap"
)

// Surplus ballast
//
// A program that fills the disk also takes the space that the member frees by deleting replicas.
// The member would end up with no data, and still be unable to write its Raft log. So shortly after
// a write has found the disk full, that space is added to the ballast. Like all ballast, it counts
// as free, and is released to the writes that need it.
//
// The surplus is also released step by step without any write, and faster as long as the released
// space stays free.

const (
	// recentlyFull is how long after a write has found the disk full that freed space is kept.
	recentlyFull = time.Minute
	// maxBallastFactor limits the ballast with its surplus, as a multiple of its full size.
	maxBallastFactor = 8
	// surplusPause is the time between two steps while the released space is used up.
	surplusPause = 10 * time.Second
)

// Keep adds up to the given bytes, which the member has just freed, to the ballast if the disk was
// full recently.
func (b *Ballast) Keep(bytes int64) {
	b = b.on.Load()
	if at := b.fullAt.Load(); at == nil || time.Since(*at) > recentlyFull || b.quota.Load() {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	disk, ok := b.disk()
	held := b.held.Load()
	size := min(held+bytes, held+disk.Free-enoughFor(disk), maxBallastFactor*ballastFor(disk.Total))
	if !ok || size <= held {
		return
	}
	if b.size == 0 {
		b.size = ballastFor(disk.Total)
	}
	f, err := os.OpenFile(b.file(), os.O_CREATE|os.O_WRONLY, 0o600)
	if err == nil {
		if err = b.allocate(f, held, size); err != nil {
			err = errors.Join(err, f.Truncate(held))
		}
		err = errors.Join(err, f.Close())
	}
	if err != nil { // another program was faster
		b.log.Debug("could not add freed space to the ballast", zap.String("file", b.file()), zap.Error(err))
	}
	b.held.Store(allocated(b.file()))
	b.nextRelease = time.Now().Add(surplusPause)
}

// releaseSurplusLocked shrinks a ballast file that is larger than its full size.
func (b *Ballast) releaseSurplusLocked(disk Disk, size int64) {
	step := size / ballastSteps
	if disk.Free < step/2 && time.Now().Before(b.nextRelease) {
		return
	}
	b.nextRelease = time.Now().Add(surplusPause)
	left, err := b.cut(max(b.held.Load()-max(step, disk.Free), size))
	if err != nil {
		b.log.Error("could not release the ballast", zap.String("file", b.file()), zap.Error(err))
		return
	}
	b.held.Store(left)
}
