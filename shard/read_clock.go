package shard

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/shard/ownership"
)

// readings fetches the current revision from the sequencer for an owner's linearizable reads. If
// the sequencer is local and the read is confirmed, that is a function call. Otherwise the reads
// share requests.
//
// A response is valid only for reads that arrived before its request was sent. So reads join the
// newest request until the sequencer's client sends it, and the next read begins another. That
// client paces and overlaps the requests of all owners on the member.
type readings struct {
	t *tenure

	mu struct {
		sync.Mutex
		// waiting holds the reads that have no request yet. starting is set while a goroutine is
		// responsible for them.
		waiting  []reading
		starting bool
		// open is the newest request, or nil if that has ended.
		open *readingBatch
	}
}

// readingBatch is one request to the sequencer. readings.mu guards reads.
type readingBatch struct {
	reads []reading
	sent  atomic.Bool
}

type reading struct {
	ctx  context.Context
	done func(ownership.Grant, error)
}

const (
	// readingTimeout limits one request to the sequencer, which may have to wait for a quorum with
	// slow disks. After a timeout, canceled reads are dropped and the request is retried.
	readingTimeout = 3 * time.Second
	readingRetry   = 10 * time.Millisecond
)

// try returns the current revision if that needs no message. confirmedIn is the sequencer epoch in
// which the caller's request was confirmed on arrival, or zero.
func (q *readings) try(confirmedIn uint64) (g ownership.Grant, ok bool) {
	if q.t.horizon.Admits(confirmedIn) {
		g, ok, _ = q.t.cfg.Sequencer.TryConfirmed(confirmedIn, 0, 0)
	} else {
		g, ok = q.t.cfg.Sequencer.TryCurrent()
	}
	if ok {
		q.t.Observe(g.Reading)
	}
	return g, ok
}

// get calls done with a revision that was current after the caller's request arrived.
func (q *readings) get(ctx context.Context, confirmedIn uint64, done func(ownership.Grant, error)) {
	if g, ok := q.try(confirmedIn); ok {
		done(g, nil)
		return
	}
	q.mu.Lock()
	queue := q.queueLocked()
	if len(*queue) >= q.t.cfg.Limits.Reads {
		q.mu.Unlock()
		done(ownership.Grant{}, rpctypes.ErrGRPCRequestTooManyRequests)
		return
	}
	*queue = append(*queue, reading{ctx: ctx, done: done})
	q.startLocked()
	q.mu.Unlock()
}

// queueLocked returns the reads of the request that has not been sent, or else the waiting reads.
func (q *readings) queueLocked() *[]reading {
	if b := q.mu.open; b != nil && !b.sent.Load() {
		return &b.reads
	}
	return &q.mu.waiting
}

// startLocked ensures that the waiting reads get a request.
func (q *readings) startLocked() {
	if len(q.mu.waiting) > 0 && !q.mu.starting {
		q.mu.starting = true
		go q.run()
	}
}

// run makes one request for the waiting reads, and completes them.
func (q *readings) run() {
	b := &readingBatch{}
	q.mu.Lock()
	b.reads, q.mu.waiting = q.mu.waiting, nil
	q.mu.open, q.mu.starting = b, false
	q.mu.Unlock()
	wait := q.t.cfg.Sequencer.BeginCurrent(&b.sent)
	ctx, cancel := context.WithTimeout(q.t.ctx, q.t.cfg.scaled(readingTimeout))
	g, err := wait(ctx)
	cancel()

	q.mu.Lock()
	if q.mu.open == b {
		q.mu.open = nil
	}
	q.mu.Unlock()
	if err != nil {
		q.again(b.reads)
		return
	}
	q.t.Observe(g.Reading)
	for _, w := range b.reads {
		w.done(g, nil)
	}
}

// again requeues reads after a delay, so that their request to the sequencer is retried. It fails
// the reads that were canceled, and all reads if the ownership has ended.
func (q *readings) again(waiting []reading) {
	if q.t.Over() {
		for _, w := range waiting {
			w.done(ownership.Grant{}, q.t.NotOwner())
		}
		return
	}
	rest := waiting[:0]
	for _, w := range waiting {
		if err := w.ctx.Err(); err != nil {
			w.done(ownership.Grant{}, err)
		} else {
			rest = append(rest, w)
		}
	}
	timeutil.Sleep(q.t.ctx, readingRetry)
	q.mu.Lock()
	defer q.mu.Unlock()
	queue := q.queueLocked()
	*queue = append(rest, *queue...)
	q.startLocked()
}
