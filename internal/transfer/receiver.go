package transfer

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// filesPerCopy files are fetched at a time, so that round trips and syncs overlap.
	filesPerCopy = 4
	// maxSteps bounds the pieces in flight over all copies, and with them memory and open files.
	maxSteps = 8
	// maxCopyBytes keeps sums of the sizes in offers from overflowing.
	maxCopyBytes = 1 << 50
)

// Receiver fetches the copies of one host.
type Receiver struct {
	// Congested reports whether clients' writes wait for the disk. It may be replaced before the
	// first copy.
	Congested func() bool

	tracker *Tracker
	disk    func() Disk
	limiter *Limiter
	ledger  ledger
	steps   chan struct{}
	// diskTurn is a lock that lets only one piece be written to a slow or congested disk.
	diskTurn chan struct{}
	// fastDisk is true if the last sync took less than slowSync.
	fastDisk atomic.Bool
}

// NewReceiver returns a Receiver that writes to the given disk, at most at the given rate.
func NewReceiver(tracker *Tracker, disk func() Disk, rate func() int64) *Receiver {
	return &Receiver{tracker: tracker, disk: disk, limiter: NewLimiter(rate),
		ledger: ledger{claims: map[fileKey]*claim{}}, steps: make(chan struct{}, maxSteps),
		Congested: func() bool { return false }, diskTurn: make(chan struct{}, 1)}
}

// Fits returns ErrNoSpace unless the given number of bytes fit next to the running copies.
func (r *Receiver) Fits(bytes int64) error {
	if spare := r.disk().Spare() - r.ledger.reserved(); bytes > spare {
		return noSpace(bytes, spare)
	}
	return nil
}

// ReadFunc calls Source.Read on the sender. It must not wait indefinitely.
type ReadFunc func(context.Context, *kvdpb.CopyRead) (*kvdpb.CopyPiece, error)

// attempt is one call of Fetch.
type attempt struct {
	*Receiver
	*Staging
	group      uint64
	read       ReadFunc
	total      int64
	pieceBytes atomic.Int64

	mu   sync.Mutex
	done int64
}

// Fetch fills a staging directory with the offered files and commits it. After an error, the
// directory keeps what has arrived.
func (r *Receiver) Fetch(ctx context.Context, group uint64, to *Staging, offered []*kvdpb.CopyFile, read ReadFunc) error {
	a := &attempt{Receiver: r, Staging: to, group: group, read: read}
	a.pieceBytes.Store(minPieceBytes)
	files, err := a.plan(offered)
	if err != nil {
		return err
	}
	r.tracker.Advance(group, a.done, a.total)
	if err := r.ledger.reserve(files, a.spare); err != nil {
		return err
	}
	defer r.ledger.release(files)
	workers, ctx := errgroup.WithContext(ctx)
	workers.SetLimit(filesPerCopy)
	for _, f := range files {
		workers.Go(func() error { return holding(ctx, f.claim.turn, func() error { return a.fetch(ctx, f) }) })
	}
	if err := workers.Wait(); err != nil {
		return err
	}
	return to.Commit()
}

// plan validates an offer, finds the bytes that are probably here already, and deletes the staged
// files that are of no use.
func (a *attempt) plan(offered []*kvdpb.CopyFile) ([]*file, error) {
	var files []*file
	seen, useful := map[string]bool{}, map[string]bool{}
	for i, o := range offered {
		if !a.Accepts(o.GetName()) || seen[o.Name] || o.Size < 0 || o.Size > maxCopyBytes-a.total {
			return nil, fmt.Errorf("the offer has an invalid file %.100q of %d bytes", o.GetName(), o.GetSize())
		}
		f := a.newFile(uint32(i), o)
		if a.resembles(f, f.path) {
			f.have, useful[f.path] = f.Size, true
		} else if a.findElsewhere(f, func(string) bool { return true }) {
			f.have = f.Size
		} else if f.have = a.partBytes(f); f.have > 0 {
			useful[f.part] = true
		}
		files, seen[f.Name], a.total, a.done = append(files, f), true, a.total+f.Size, a.done+f.have
	}
	names, err := a.FS.List(a.Dir)
	for _, name := range names {
		if path := a.FS.PathJoin(a.Dir, name); err == nil && !useful[path] {
			err = a.FS.RemoveAll(path)
		}
	}
	return files, err
}

func (a *attempt) spare() int64 { return a.disk().spareFor(a.total, a.Replaces) }

// advance records how much of a file is on disk.
func (a *attempt) advance(f *file, have int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.done, f.have = a.done+have-f.have, have
	a.ledger.update(f)
	a.tracker.Advance(a.group, a.done, a.total)
}

// holding runs fn while it holds a slot of a semaphore.
func holding(ctx context.Context, slots chan struct{}, fn func() error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
		return fn()
	case <-ctx.Done():
		return ctx.Err()
	}
}
