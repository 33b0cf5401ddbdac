package shard

import (
	"context"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/shard/ownership"
)

// readings fetches the current revision from the sequencer for an owner's linearizable reads. If
// the sequencer is local, that is a function call. Otherwise all waiting reads share one request.
// Reads that arrive during that request share the next request, because a response is valid only
// for reads that arrived before it was requested. If the sequencer is far away, the next request
// does not wait for the previous response.
type readings struct {
	t *tenure

	mu struct {
		sync.Mutex
		waiting []reading
		// running counts the goroutines that are sending requests to the sequencer. armed is set
		// while a timer waits to start another such goroutine.
		running int
		armed   bool
		// sent is when the newest request began, and latency how long the last successful one took.
		sent    time.Time
		latency time.Duration
	}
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
	// If a request to the sequencer takes at least minOverlapLatency, up to maxReadings requests
	// run concurrently. Their starts are spread evenly over one round trip.
	minOverlapLatency = time.Millisecond
	maxReadings       = 8
)

// get calls done with a current revision that was requested after this call began.
func (q *readings) get(ctx context.Context, done func(ownership.Grant, error)) {
	if g, ok := q.t.cfg.Sequencer.TryCurrent(); ok {
		q.t.readLease.observe(g.Stamp)
		done(g, nil)
		return
	}
	q.t.readLease.renewWithSequencer()
	q.mu.Lock()
	if len(q.mu.waiting) >= q.t.cfg.Limits.Reads {
		q.mu.Unlock()
		done(ownership.Grant{}, rpctypes.ErrGRPCRequestTooManyRequests)
		return
	}
	q.mu.waiting = append(q.mu.waiting, reading{ctx: ctx, done: done})
	q.startLocked()
	q.mu.Unlock()
}

// startLocked starts a request to the sequencer for the waiting reads. If a request is already
// running and the sequencer is far away, it starts an overlapping request, now or with a timer.
func (q *readings) startLocked() {
	if q.mu.running > 0 {
		if q.mu.armed || q.mu.running == maxReadings || q.mu.latency < minOverlapLatency {
			return
		}
		if wait := max(q.mu.latency/maxReadings, minOverlapLatency/2) - q.t.cfg.now().Sub(q.mu.sent); wait > 0 {
			q.mu.armed = true
			time.AfterFunc(wait, q.overlap)
			return
		}
	}
	q.mu.running++
	q.mu.sent = q.t.cfg.now()
	go q.run()
}

func (q *readings) overlap() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.mu.armed = false; len(q.mu.waiting) > 0 {
		q.startLocked()
	}
}

// run sends requests until no read is waiting.
func (q *readings) run() {
	for {
		q.mu.Lock()
		waiting := q.mu.waiting
		q.mu.waiting = nil
		if len(waiting) == 0 {
			q.mu.running--
			q.mu.Unlock()
			return
		}
		sent := q.t.cfg.now()
		q.mu.sent = sent
		q.mu.Unlock()
		ctx, cancel := context.WithTimeout(q.t.ctx, q.t.cfg.scaled(readingTimeout))
		g, err := q.t.cfg.Sequencer.Current(ctx)
		cancel()
		if err == nil {
			q.mu.Lock()
			q.mu.latency = q.t.cfg.now().Sub(sent)
			q.mu.Unlock()
			q.t.readLease.observe(g.Stamp)
			for _, w := range waiting {
				w.done(g, nil)
			}
			continue
		}
		q.again(waiting)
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
	q.mu.waiting = append(rest, q.mu.waiting...)
}
