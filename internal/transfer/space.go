package transfer

import (
	"fmt"
	"sync"

	"github.com/dustin/go-humanize"

	"github.com/kvd-io/kvd/internal/diskutil"
)

// ErrNoSpaceForCopy means that a copy does not fit on the receiver's disk.
var ErrNoSpace = diskutil.ErrNoSpaceForCopy

// Disk is the state of a disk, in bytes. Writes stop when Free falls below Reserve.
type Disk struct{ Free, Reserve int64 }

// Margin is the distance that copies keep from the reserve, for the writes that run meanwhile.
func (d Disk) Margin() int64 { return diskutil.CopyMargin(d.Reserve) }

// Spare returns the space that copies may use. It can be negative.
func (d Disk) Spare() int64 { return d.Free - d.Reserve - d.Margin() }

// spareFor returns the space for a copy of the given size that replaces an existing state.
func (d Disk) spareFor(size, replaces int64) int64 {
	switch {
	case size > max(replaces, diskutil.SmallCopyBytes):
		return d.Spare()
	case d.Free < d.Reserve:
		// Writes have already stopped. The copy may be the only way in which this replica learns of
		// the deletions that free its disk.
		return d.Free / 2
	case size <= max(replaces/2, diskutil.SmallCopyBytes): // a copy that frees much space may use the margin
		return d.Free - d.Reserve
	}
	return d.Spare()
}

func noSpace(need, spare int64) error {
	return fmt.Errorf("%w: it needs %s more, and %s are available above the disk reserve; see docs/scaling.md#disk-space-for-copies",
		ErrNoSpace, humanize.Bytes(uint64(need)), humanize.Bytes(uint64(max(spare, 0))))
}

// fileKey identifies a file that several copies may want.
type fileKey struct {
	scope, name string
	size        int64
	tail        uint64
}

// claim is the disk space that is set aside for one file.
type claim struct {
	// turn is held by the copy that fetches the file. The other copies then link to the result.
	turn    chan struct{}
	copies  int
	missing int64
}

// ledger accounts for the bytes that the running copies have yet to write.
type ledger struct {
	mu      sync.Mutex
	claims  map[fileKey]*claim
	missing int64
}

// reserve sets aside space for all files, or for none.
func (l *ledger) reserve(files []*file, spare func() int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	need := int64(0)
	for _, f := range files {
		if l.claims[f.key] == nil {
			need += f.Size - f.have
		}
	}
	if left := spare() - l.missing; need > max(left, 0) {
		return noSpace(need, left)
	}
	for _, f := range files {
		if f.claim = l.claims[f.key]; f.claim == nil {
			f.claim = &claim{turn: make(chan struct{}, 1), missing: f.Size - f.have}
			l.claims[f.key] = f.claim
		}
		f.claim.copies++
	}
	l.missing += need
	return nil
}

// update records how much of a file is on disk.
func (l *ledger) update(f *file) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.missing += f.Size - f.have - f.claim.missing
	f.claim.missing = f.Size - f.have
}

func (l *ledger) release(files []*file) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, f := range files {
		if f.claim.copies--; f.claim.copies == 0 {
			l.missing -= f.claim.missing
			delete(l.claims, f.key)
		}
	}
}

func (l *ledger) reserved() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.missing
}
