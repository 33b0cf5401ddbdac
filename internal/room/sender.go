package room

import (
	"sync"
	"sync/atomic"
	"time"
)

// eventStallTimeout is how long a client may read nothing while other watches of its tenant wait
// for memory.
const eventStallTimeout = 5 * time.Second

// senders is the set of a tenant's streams that send events to clients.
type senders struct {
	mu      sync.Mutex
	open    map[*Sender]struct{}
	checked time.Time
}

// Sender tracks the writes of one event stream, to detect a client that has stopped reading.
type Sender struct {
	of    *senders
	abort func()
	// blocked is the time at which the current write last made progress, as a duration since the
	// package variable epoch. It is zero between writes.
	blocked atomic.Int64
}

// epoch is the reference time for progress timestamps. They are stored as durations since epoch, so
// that they use the monotonic clock.
var epoch = time.Now()

// Sender registers an event stream for stall detection. The function abort must disconnect the
// stream's client. The caller must close the returned Sender.
func (b *Budget) Sender(abort func()) *Sender {
	s := &Sender{of: &b.senders, abort: abort}
	s.of.mu.Lock()
	defer s.of.mu.Unlock()
	if s.of.open == nil {
		s.of.open = map[*Sender]struct{}{}
	}
	s.of.open[s] = struct{}{}
	return s
}

// Begin records the start of a write.
func (s *Sender) Begin() { s.blocked.Store(int64(time.Since(epoch)) | 1) }

// Progress records that the client has read a part of the current write.
func (s *Sender) Progress() {
	if since := s.blocked.Load(); since != 0 {
		s.blocked.CompareAndSwap(since, int64(time.Since(epoch))|1)
	}
}

// End records the end of a write.
func (s *Sender) End() { s.blocked.Store(0) }

// Close unregisters the stream.
func (s *Sender) Close() {
	s.of.mu.Lock()
	defer s.of.mu.Unlock()
	delete(s.of.open, s)
}

// EvictStalled disconnects the clients that have stopped reading their events. Watches call it
// repeatedly while they wait for memory.
func (b *Budget) EvictStalled() {
	all := &b.senders
	all.mu.Lock()
	defer all.mu.Unlock()
	if time.Since(all.checked) < evictInterval {
		return
	}
	all.checked = time.Now()
	now := time.Since(epoch)
	for s := range all.open {
		if since := s.blocked.Load(); since != 0 && now-time.Duration(since) >= eventStallTimeout {
			delete(all.open, s)
			b.Events.rejected.Add(1)
			go s.abort()
		}
	}
}
