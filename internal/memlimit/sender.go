package memlimit

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// eventStallTimeout is how long a client may read nothing while other watches of its tenant wait
// for memory.
const eventStallTimeout = 5 * time.Second

// progress is the time at which data was last written to a client.
type progress struct{ at atomic.Int64 }

// Progress records that the client has read a part of the current write.
func (p *progress) Progress() { p.at.Store(timeutil.MonoNow()) }

func (p *progress) stalled() time.Duration { return timeutil.MonoSince(p.at.Load()) }

// Sender tracks the writes of one stream, to detect a client that has stopped reading.
type Sender struct {
	progress
	budget  *Budget
	writing atomic.Bool
	// download is set for a snapshot download, which holds a turn instead of event memory.
	download bool
}

// Sender registers an event stream for stall detection. The function abort must disconnect the
// stream's client. The caller must close the returned Sender.
func (b *Budget) Sender(abort func()) *Sender { return b.register(&Sender{budget: b}, abort) }

// Download is like Sender, for a snapshot download.
func (b *Budget) Download(abort func()) *Sender {
	return b.register(&Sender{budget: b, download: true}, abort)
}

func (b *Budget) register(s *Sender, abort func()) *Sender {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.senders[s] = abort
	return s
}

// Begin records the start of a write.
func (s *Sender) Begin() {
	s.Progress()
	s.writing.Store(true)
}

// End records the end of a write.
func (s *Sender) End() { s.writing.Store(false) }

// Close unregisters the stream.
func (s *Sender) Close() {
	s.budget.mu.Lock()
	defer s.budget.mu.Unlock()
	delete(s.budget.senders, s)
}

// EvictStalled disconnects the clients that have stopped reading their events. Watches call it
// repeatedly while they wait for memory.
func (b *Budget) EvictStalled() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Since(b.checked) < evictInterval {
		return
	}
	b.checked = time.Now()
	b.evictLocked(false, eventStallTimeout)
}

// EvictStalledDownloads disconnects the clients that have stopped reading a snapshot, until ctx
// ends. Run it while another download waits.
func (b *Budget) EvictStalledDownloads(ctx context.Context) {
	for timeutil.Sleep(ctx, time.Second) {
		b.mu.Lock()
		b.evictLocked(true, stallTimeout)
		b.mu.Unlock()
	}
}

func (b *Budget) evictLocked(downloads bool, timeout time.Duration) {
	for s, abort := range b.senders {
		if s.download == downloads && s.writing.Load() && s.stalled() >= timeout {
			delete(b.senders, s)
			b.Events.rejected.Add(1)
			go abort()
		}
	}
}
