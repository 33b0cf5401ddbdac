package watch

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/kvd-io/kvd/internal/base/notify"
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
		notify.Wake(s.drainedc)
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
