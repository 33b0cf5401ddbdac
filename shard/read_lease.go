package shard

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/shard/ownership"
)

// readLease holds and renews the owner's read lease (see package ownership).
//
// To get a lease, the owner notes a time on the sequencer's clock (Begin). It then confirms with a
// raft ReadIndex that its epoch is still current. That proves that no later owner serves before the
// sequencer's clock shows Begin + Duration. So if the lease covers a time on that clock, no other
// replica was serving at that time. It does not matter whether the lease began before or after that
// time. The owner's own clock is irrelevant.
//
// All waiting requests share one ReadIndex to renew the lease. If the sequencer's clock shows real
// time, a lease in use is renewed in the background before it expires.
type readLease struct {
	t       *tenure
	current atomic.Pointer[ownership.Lease]
	// seen is a recent time on the sequencer's clock, though not necessarily the newest that the
	// owner has received. The next renewal of the lease starts from this time.
	seen atomic.Pointer[ownership.Reading]

	mu struct {
		sync.Mutex
		renewing bool
		waiting  []readLeaseWaiter
	}
}

type readLeaseWaiter struct {
	ctx   context.Context
	stamp ownership.Reading
	done  func(error)
}

const (
	// A read lease starts from the last time that the owner has seen on the sequencer's clock
	// (readLease.seen). The owner updates that time only in steps of at least seenStep. So a read
	// lease may start and expire up to seenStep too early.
	seenStep = time.Millisecond
	// renewTimeout bounds one ReadIndex.
	renewTimeout = 2 * time.Second
	renewRetry   = 5 * time.Millisecond
)

// errOldReading means that a clock reading came from a sequencer that has since been replaced, so
// no read lease will ever cover it.
var errOldReading = errors.New("reading of a former sequencer")

// observe remembers a reading of the sequencer's clock, from which the next renewal of the read
// lease starts.
func (k *readLease) observe(s ownership.Reading) {
	k.t.horizon.Heard(s.SeqEpoch)
	for {
		old := k.seen.Load()
		if old != nil && (s.SeqEpoch < old.SeqEpoch || (s.SeqEpoch == old.SeqEpoch && s.Reading < old.Reading+seenStep)) {
			return
		}
		if k.seen.CompareAndSwap(old, &s) {
			return
		}
	}
}

// covers reports whether the read lease was valid at s, a reading of the sequencer's clock. If the
// lease is valid but due for renewal, covers starts the renewal in the background.
func (k *readLease) covers(s ownership.Reading) bool {
	l := k.current.Load()
	if l == nil || !l.Covers(s, k.t.view().Ownership.Epoch) {
		return false
	}
	if l.Aged(s) {
		k.renew()
	}
	return true
}

// ensure calls done once the read lease is valid at s, a reading of the sequencer's clock, and
// renews the lease if necessary. The caller must have passed s to observe.
func (k *readLease) ensure(ctx context.Context, s ownership.Reading, done func(error)) {
	if k.covers(s) {
		done(nil)
		return
	}
	k.mu.Lock()
	// A renewal may have ended since the check above. Waiting would then cost another one.
	if l := k.current.Load(); l != nil && l.Covers(s, k.t.view().Ownership.Epoch) {
		k.mu.Unlock()
		done(nil)
		return
	}
	k.mu.waiting = append(k.mu.waiting, readLeaseWaiter{ctx: ctx, stamp: s, done: done})
	k.mu.Unlock()
	k.renew()
}

// renew starts a renewal unless one is in progress.
func (k *readLease) renew() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.mu.renewing {
		k.mu.renewing = true
		go k.run()
	}
}

// run renews the lease until no request waits for it.
func (k *readLease) run() {
	for {
		err := k.readIndex()
		if err != nil && !k.t.Over() {
			k.t.log.Debug("read lease could not be renewed", zap.Uint64("epoch", k.t.epoch), zap.Error(err))
		}
		if k.release() {
			return
		}
		if err != nil {
			timeutil.Sleep(k.t.ctx, renewRetry)
		}
	}
}

// readIndex makes one attempt to renew the read lease, by confirming with a raft ReadIndex that
// this epoch is still current.
func (k *readLease) readIndex() error {
	seen := k.seen.Load()
	if seen == nil {
		return errors.New("no reading has been seen")
	}
	ctx, cancel := context.WithTimeout(k.t.ctx, k.t.cfg.scaled(renewTimeout))
	defer cancel()
	k.t.counters.leaseRenewals.Add(1)
	if err := k.t.cfg.Raft.ReadIndex(ctx); err != nil {
		return err
	}
	if epoch := k.t.view().Ownership.Epoch; epoch != k.t.epoch || k.t.Over() {
		return k.t.NotOwner()
	}
	l := ownership.Lease{Epoch: k.t.epoch, SeqEpoch: seen.SeqEpoch, Begin: seen.Reading, Duration: k.t.claim.ReadLease()}
	// Only one renewal runs at a time, so the load and the store cannot race.
	if old := k.current.Load(); old == nil || l.Newer(*old) {
		k.current.Store(&l)
	}
	return nil
}

// release completes the requests that were waiting for the read lease and that the lease now
// covers. It fails the requests that can no longer succeed. It returns true if no request is left
// waiting, so that the renewal can stop.
func (k *readLease) release() (all bool) {
	type verdict struct {
		done func(error)
		err  error
	}
	var verdicts []verdict
	over := k.t.Over()
	l := k.current.Load()
	seen := k.seen.Load()
	k.mu.Lock()
	rest := k.mu.waiting[:0]
	for _, w := range k.mu.waiting {
		switch err := w.ctx.Err(); {
		case over:
			verdicts = append(verdicts, verdict{w.done, k.t.NotOwner()})
		case l != nil && l.Covers(w.stamp, k.t.epoch):
			verdicts = append(verdicts, verdict{w.done, nil})
		case err != nil:
			verdicts = append(verdicts, verdict{w.done, err})
		case seen != nil && seen.SeqEpoch > w.stamp.SeqEpoch:
			verdicts = append(verdicts, verdict{w.done, errOldReading})
		default:
			rest = append(rest, w)
		}
	}
	clear(k.mu.waiting[len(rest):])
	k.mu.waiting = rest
	all = len(rest) == 0
	k.mu.renewing = !all
	k.mu.Unlock()
	for _, v := range verdicts {
		v.done(v.err)
	}
	return all
}

// Confirm gets the current revision R, and confirms that no other replica was serving the shard
// when the sequencer read R. It then calls done.
//
// R is requested from the sequencer after this call began, and comes with a reading of the
// sequencer's clock. Confirm waits until the owner's read lease is valid at that time. So every
// write of the shard up to R belongs to this epoch, or was applied before this epoch began.
func (t *tenure) Confirm(ctx context.Context, done func(ownership.Grant, error)) {
	t.confirmIn(ctx, 0, done)
}

// confirmIn is like Confirm, for a request that was confirmed on arrival in a sequencer epoch.
func (t *tenure) confirmIn(ctx context.Context, epoch uint64, done func(ownership.Grant, error)) {
	t.readings.get(ctx, epoch, func(g ownership.Grant, err error) {
		if err != nil {
			done(ownership.Grant{}, err)
			return
		}
		t.readLease.ensure(ctx, g.Reading, func(err error) {
			if errors.Is(err, errOldReading) {
				t.Confirm(ctx, done)
				return
			}
			done(g, err)
		})
	})
}
