package watch

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/shard"
)

const (
	// roundTimeout limits how long one batch of queries to shard owners (a [round]) may take.
	roundTimeout = 2 * time.Second
	// roundOverlapAfter is how long one batch of queries to shard owners (a [round]) delays the
	// next batch. After that, the next batch starts without the shards that have not responded, so
	// that a dead member does not delay watches on other shards.
	roundOverlapAfter = 20 * time.Millisecond
	// A query to a shard's owner gets no usable response while the ownership is changing, so it is
	// retried with backoff. Each delay grows by 25%, and by at least minRetryStep, up to
	// maxRetryDelay. A watch therefore stalls only about 25% longer than its shard is without an
	// owner.
	minRetryStep  = 2 * time.Millisecond
	maxRetryDelay = 250 * time.Millisecond
)

// resolver asks shard owners for their resolved revision when a watch is waiting for those shards.
// It sends the queries in batches (rounds). Requests that arrive during a round go into the next
// round. An idle resolver sends nothing.
type resolver struct {
	hub *Hub
	// roundTime is the moving average of the duration of a round, in nanoseconds.
	roundTime atomic.Int64
	mu        struct {
		sync.Mutex
		wanted map[*segment]*want
		// current is the batch of queries that is in progress and delays the next batch, or nil.
		current *round
		timer   *time.Timer
		closed  bool
	}
}

// want is a pending request to advance one segment's resolved revision to rev.
type want struct {
	rev int64
	// queriedIn is the batch of queries that is currently asking the segment's owner, or nil.
	queriedIn *round
	// again is the earliest time of the next query to the owner. delay is the most recent backoff
	// delay.
	again time.Time
	delay time.Duration
}

// round is one batch of queries to shard owners, sent with a single call of Config.Resolver.
type round struct {
	// rev is the revision that the owners are asked to resolve.
	rev      int64
	segments []*segment
	// byShard maps the ID of each queried shard to the segments that get their events from it. A
	// shard has only one segment, except while the hub's table of segments is changing.
	byShard map[uint64][]*segment
	overlap *time.Timer
}

func (rd *round) stop() {
	if rd.overlap != nil {
		rd.overlap.Stop()
	}
}

func (r *resolver) init(h *Hub) {
	r.hub = h
	r.mu.wanted = map[*segment]*want{}
}

// close stops the resolver's timers. Queries in progress end when the hub's context is canceled.
func (r *resolver) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.closed = true
	if r.mu.timer != nil {
		r.mu.timer.Stop()
	}
	if r.mu.current != nil {
		r.mu.current.stop()
	}
}

// want requests that the segments' resolved revision be advanced to rev, which the sequencer must
// already have assigned. It never blocks: the segments advance when their shard owners respond.
func (r *resolver) want(segments []*segment, rev int64) {
	behind := func(s *segment) bool { return s.readable() < rev }
	if !slices.ContainsFunc(segments, behind) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range segments {
		if !behind(s) {
			continue
		}
		w := r.mu.wanted[s]
		if w == nil {
			w = &want{}
			r.mu.wanted[s] = w
		}
		w.rev = max(w.rev, rev)
	}
	r.startLocked()
}

// startLocked starts a batch of queries to shard owners (a round) if one is needed and none is in
// progress. The batch collects its queries only when its goroutine runs, so that concurrent groups
// share it.
func (r *resolver) startLocked() {
	if r.mu.current != nil || r.mu.closed || len(r.mu.wanted) == 0 {
		return
	}
	rd := &round{}
	r.mu.current = rd
	r.hub.spawn(func() { r.run(rd) })
}

// gather fills the batch of queries rd with the segments whose resolved revision must be advanced.
// It skips segments that are in a retry backoff. It returns the revision to request and the shards
// whose owners to query.
func (r *resolver) gather(rd *round) (rev int64, shards []uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	rd.byShard = make(map[uint64][]*segment, len(r.mu.wanted))
	for s, w := range r.mu.wanted {
		switch {
		case s.isFrozen(), s.readable() >= w.rev:
			delete(r.mu.wanted, s)
			continue
		case w.queriedIn != nil:
			continue
		case s.source.shard == 0, s.source.awaits(s, w.rev):
			// Drop the request, because querying the shard's owner would not help now. There are
			// two cases. The segment's shard may be unknown. Or the owner has already responded,
			// and the response is queued until the replica catches up. When the situation changes,
			// the waiting groups are woken and repeat their request.
			delete(r.mu.wanted, s)
			continue
		case now.Before(w.again):
			continue
		}
		w.queriedIn = rd
		rd.segments = append(rd.segments, s)
		rev = max(rev, w.rev)
		id := s.source.shard
		if rd.byShard[id] == nil {
			shards = append(shards, id)
		}
		rd.byShard[id] = append(rd.byShard[id], s)
	}
	rd.rev = rev
	if len(shards) > 0 && !r.hub.cfg.manual {
		rd.overlap = time.AfterFunc(roundOverlapAfter, func() { r.release(rd) })
	}
	return rev, shards
}

func (r *resolver) startAtLocked(d time.Duration) {
	if r.mu.timer != nil {
		r.mu.timer.Stop()
	}
	if r.mu.closed {
		return
	}
	r.mu.timer = time.AfterFunc(d, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.startLocked()
	})
}

// release allows the next batch of queries to start, even though rd has not finished.
func (r *resolver) release(rd *round) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.current == rd {
		r.mu.current = nil
		r.startLocked()
	}
}

func (r *resolver) run(rd *round) {
	rev, shards := r.gather(rd)
	if len(shards) > 0 {
		r.hub.stats.rounds.Add(1)
		ctx, cancel := context.WithTimeout(r.hub.ctx, timeutil.ScaleTimeout(roundTimeout, r.hub.cfg.Election))
		began := time.Now()
		r.hub.cfg.Resolver.Resolve(ctx, rev, shards, func(res shard.Resolved) { r.onResponse(rd, res) })
		cancel()
		if !r.hub.cfg.manual {
			r.roundTime.Store((3*r.roundTime.Load() + int64(min(time.Since(began), maxFeedWait))) / 4)
		}
	}
	r.finish(rd)
}

// onResponse processes an owner's response, which has revision 0 if the query failed.
func (r *resolver) onResponse(rd *round, res shard.Resolved) {
	r.hub.saw(res.Revision)
	segments := rd.byShard[res.Shard]
	if res.Revision > 0 {
		for _, s := range segments {
			s.source.onResponse(res)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	again := false
	for _, s := range segments {
		again = r.respondedLocked(rd, s) || again
	}
	if again {
		r.nextLocked()
	}
}

// respondedLocked records that the query for segment s in the batch rd has ended. It reports
// whether the shard's owner must be queried again, because the segment's resolved revision is still
// too low.
func (r *resolver) respondedLocked(rd *round, s *segment) (again bool) {
	w := r.mu.wanted[s]
	if w == nil || w.queriedIn != rd {
		return false
	}
	w.queriedIn = nil
	reaches := func(rev int64) bool { return s.readable() >= rev || s.source.awaits(s, rev) }
	switch {
	case reaches(w.rev):
		delete(r.mu.wanted, s)
		return false
	case reaches(rd.rev):
		// The query succeeded, but a higher revision was requested while it was in progress. Query
		// again without backoff.
		w.delay, w.again = 0, time.Time{}
	case !r.hub.cfg.manual:
		w.delay = min(w.delay+max(w.delay/4, minRetryStep), maxRetryDelay)
		w.again = time.Now().Add(w.delay)
	}
	return true
}

// finish ends a batch of queries to shard owners. Failed queries are retried after a delay, and new
// queries start immediately.
func (r *resolver) finish(rd *round) {
	r.mu.Lock()
	defer r.mu.Unlock()
	rd.stop()
	for _, s := range rd.segments {
		r.respondedLocked(rd, s)
	}
	if r.mu.current == rd {
		r.mu.current = nil
	}
	r.nextLocked()
}

// nextLocked starts the next batch of queries, either now or when the earliest backoff ends. It
// does nothing while another batch is in progress, because nextLocked is called again when that
// batch ends.
func (r *resolver) nextLocked() {
	if r.mu.current != nil {
		return
	}
	now, next := time.Now(), time.Time{}
	for _, w := range r.mu.wanted {
		switch {
		case w.queriedIn != nil:
		case !now.Before(w.again):
			r.startLocked()
			return
		case next.IsZero() || w.again.Before(next):
			next = w.again
		}
	}
	if !next.IsZero() {
		r.startAtLocked(next.Sub(now))
	}
}

// ownerChanged is called when shard id has a new owner. It cancels the backoff of pending queries
// for that shard, so that they are retried immediately.
func (r *resolver) ownerChanged(id uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for s, w := range r.mu.wanted {
		if s.source.shard == id {
			w.again = time.Time{}
		}
	}
	r.nextLocked()
}
