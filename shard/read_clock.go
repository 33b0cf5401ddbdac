package shard

import (
	"context"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/shard/ownership"
)

// readings gets current revisions for a tenure's reads. With a local sequencer, that is a function
// call. Otherwise waiting reads share one request, and reads that arrive during it share the next,
// because a response is valid only for reads that arrived before it was requested.
type readings struct {
	t *tenure

	mu struct {
		sync.Mutex
		waiting []reading
		running bool
	}
}

type reading struct {
	ctx  context.Context
	done func(ownership.Grant, error)
}

const (
	// readingTimeout limits one request to the sequencer, whose response may need a quorum round
	// on a slow disk. After a timeout, canceled reads are dropped and the request is retried.
	readingTimeout = 3 * time.Second
	readingRetry   = 10 * time.Millisecond
)

// get calls done with the current revision, asked for after this call began.
func (q *readings) get(ctx context.Context, done func(ownership.Grant, error)) {
	if g, ok := q.t.cfg.Sequencer.TryCurrent(); ok {
		q.t.readLease.observe(g.Stamp)
		done(g, nil)
		return
	}
	q.mu.Lock()
	if len(q.mu.waiting) >= q.t.cfg.Limits.Reads {
		q.mu.Unlock()
		done(ownership.Grant{}, rpctypes.ErrGRPCRequestTooManyRequests)
		return
	}
	q.mu.waiting = append(q.mu.waiting, reading{ctx: ctx, done: done})
	start := !q.mu.running
	q.mu.running = true
	q.mu.Unlock()
	if start {
		go q.run()
	}
}

// run sends requests until no read is waiting.
func (q *readings) run() {
	for {
		q.mu.Lock()
		waiting := q.mu.waiting
		q.mu.waiting = nil
		q.mu.running = len(waiting) > 0
		q.mu.Unlock()
		if len(waiting) == 0 {
			return
		}
		ctx, cancel := context.WithTimeout(q.t.ctx, q.t.cfg.scaled(readingTimeout))
		g, err := q.t.cfg.Sequencer.Current(ctx)
		cancel()
		if err == nil {
			q.t.readLease.observe(g.Stamp)
			for _, w := range waiting {
				w.done(g, nil)
			}
			continue
		}
		q.again(waiting)
	}
}

// again requeues the reads that are not canceled, after a delay.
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
	pause.For(q.t.ctx, readingRetry)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.waiting = append(rest, q.mu.waiting...)
}
