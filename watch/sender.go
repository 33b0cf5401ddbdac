package watch

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/kvd-io/kvd/internal/syncutil"
)

// Run passes the stream's responses to send, one at a time and in order, until ctx ends, the stream
// is closed or send fails. It returns nil if the stream was closed.
func (s *Stream) Run(ctx context.Context, send func(*Response) error) error {
	interval := s.hub.cfg.ProgressInterval
	// Add jitter, so that streams that started together, as after a restart, do not send their
	// progress notifications at the same time.
	interval += time.Duration(rand.Int64N(int64(interval)/10 + 1))
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		sent, err := s.flush(send)
		if err != nil {
			return err
		}
		if sent {
			continue
		}
		select {
		case <-s.wakec:
		case <-s.starved():
		case <-ticker.C:
			s.hub.spawn(func() { s.tick(ctx) })
		case <-s.done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// flush sends the queued responses, and resumes stalled watches once the queue has drained.
func (s *Stream) flush(send func(*Response) error) (sent bool, err error) {
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		return false, nil
	}
	items := s.mu.out.take()
	var resume []*watcher
	if len(s.mu.stalled) > 0 && s.cost.Load() < s.limitLocked(true)/4 && s.hasMemory(nil) {
		resume, s.mu.stalled = s.mu.stalled, nil
	}
	s.mu.Unlock()
	if len(resume) > 0 {
		s.stats.slow.Add(-int64(len(resume)))
		for _, w := range resume {
			s.hub.attach(w)
		}
	}
	r := &s.response
	for i := range items {
		it := &items[i]
		// After a failed send or Close, skip the remaining responses, but still release their
		// memory below.
		if err == nil && !s.isClosed() {
			err = it.send(r, s.hub.cfg.MaxResponseBytes, send)
			s.stats.events.Add(int64(it.events))
		}
		clear(r.Batches) // an idle stream must not keep its last events in memory
		s.releaseQueued(it)
		s.cost.Add(-it.cost)
		s.stats.pending.Add(-int64(it.events))
		*it = item{}
		if s.paused.Load() != nil {
			s.paused.Swap(nil).wake()
		}
	}
	if len(items) > 0 {
		syncutil.Wake(s.drainedc)
	}
	return len(items) > 0 || len(resume) > 0, err
}

func (s *Stream) isClosed() bool {
	select {
	case <-s.done:
		return true
	default:
		return false
	}
}

// send fills r with the item and sends it.
func (it *item) send(r *Response, maxBytes int, send func(*Response) error) error {
	*r = Response{WatchID: it.id, Revision: it.revision, CancelReason: it.reason, Batches: r.Batches[:0]}
	switch it.kind {
	case itemCreated:
		r.Created = true
	case itemRefused:
		r.Created, r.Canceled = true, true
	case itemCanceled:
		r.Canceled = true
	case itemCompacted:
		r.Canceled, r.CompactRevision = true, it.compacted
	case itemEvents:
		r.Batches = append(append(r.Batches, it.batch), it.more...)
		if it.fragment {
			return r.fragments(maxBytes, send)
		}
	}
	return send(r)
}

// stall suspends watchers whose events did not fit into the full send queue, until the queue has
// drained. Each watcher's next field must hold the revision at which it resumes.
func (s *Stream) stall(ws []*watcher) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return
	}
	for _, w := range ws {
		if !w.canceled.Load() {
			s.mu.stalled = append(s.mu.stalled, w)
			s.stats.slow.Add(1)
		}
	}
	// Wake the sender, which resumes stalled watchers. It may already have emptied the queue since
	// these watchers were rejected.
	s.signal()
}

func (s *Stream) dropStalledLocked(w *watcher) {
	for i, o := range s.mu.stalled {
		if o == w {
			s.mu.stalled = append(s.mu.stalled[:i], s.mu.stalled[i+1:]...)
			s.stats.slow.Add(-1)
			return
		}
	}
}

// itemCost is the approximate size of a queued response without its events, in bytes. mergeCost is
// the corresponding overhead of each further batch that is merged into the response.
const (
	itemCost  = 128
	mergeCost = 16
	// mergeBytes and mergeEvents limit the size and the number of events of a response that is
	// built by merging queued batches.
	mergeBytes  = 256 << 10
	mergeEvents = 1000
	// keepItems is the largest capacity, in items, that a mostly empty send queue keeps for reuse.
	// A larger array is freed.
	keepItems = 1024
)

type itemKind uint8

const (
	itemEvents itemKind = iota
	itemCreated
	itemRefused
	itemCanceled
	itemCompacted
	itemProgress
)

// item is a response that waits to be sent.
type item struct {
	kind     itemKind
	fragment bool
	id       int64
	// revision is the revision in the response's header.
	revision  int64
	compacted int64
	reason    string
	batch     *Batch
	// more holds further batches of events that were merged into this response while it was queued.
	// They follow batch.
	more   []*Batch
	bytes  int
	events int
	cost   int64
}

// queue holds a stream's outgoing responses. Items have sequence numbers, starting at 1, so that
// new events can be merged into a watch's last item while it is still queued.
type queue struct {
	items []item
	// spare is the slice that the last call of take returned. The next call reuses its memory for
	// q.items.
	spare []item
	// first is the sequence number of items[0].
	first uint64
	// barrier is the sequence number of the last progress notification. New events must not be
	// merged into an item that precedes the notification, because the notification covers exactly
	// the events before it.
	barrier uint64
}

func (q *queue) empty() bool { return len(q.items) == 0 }

func (q *queue) push(it item) (seq uint64) {
	if q.first == 0 {
		q.first = 1
	}
	if it.batch != nil {
		it.bytes, it.events = it.batch.bytes, len(it.batch.Events)
	}
	q.items = append(q.items, it)
	seq = q.first + uint64(len(q.items)) - 1
	if it.kind == itemProgress {
		q.barrier = seq
	}
	return seq
}

// at returns the queued item with the given sequence number.
func (q *queue) at(seq uint64) *item { return &q.items[seq-q.first] }

// merge appends the events in b to the watch's last queued response, and sets that response's
// header revision. It returns false if that response has left the queue, precedes a progress
// notification or would become too large.
func (q *queue) merge(w *watcher, b *Batch, revision int64) bool {
	if w.tail < q.first || w.tail <= q.barrier || w.tail == 0 {
		return false
	}
	it := q.at(w.tail)
	if it.bytes+b.bytes > mergeBytes || it.events+len(b.Events) > mergeEvents {
		return false
	}
	it.more = append(it.more, b)
	it.bytes += b.bytes
	it.events += len(b.Events)
	it.revision = revision
	return true
}

// take empties the queue and returns its items, which are valid until the next call.
func (q *queue) take() []item {
	out := q.items
	q.first += uint64(len(out))
	q.items = q.spare[:0]
	q.spare = out
	if cap(out) > keepItems && len(out) < cap(out)/4 {
		// The slice grew during a burst and is now mostly empty. Do not reuse it, so that it is
		// freed once its responses are sent.
		q.spare = nil
	}
	return out
}

// drop discards all queued items, and returns the number of their events.
func (q *queue) drop() (events int64) {
	for i := range q.items {
		events += int64(q.items[i].events)
	}
	q.first += uint64(len(q.items))
	q.items, q.spare = nil, nil
	return events
}
