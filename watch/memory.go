package watch

import (
	"time"

	"github.com/kvd-io/kvd/internal/memlimit"
)

// This file charges a tenant's watches and queued events to its memory budget (Config.Memory).
//
// Once half of the budget for events is used, a stream with a backlog of unsent responses accepts
// no more events. Once the whole budget is used, streams without a backlog are restricted too. They
// accept only small batches, and batches that are already charged because another stream has queued
// them. The affected watches stall as they do behind a slow client, and lose no events.

const (
	// watchBytes is the memory that is charged for a watch, in addition to its keys. eventBytes is
	// the memory that is charged for an event, in addition to its key and value.
	watchBytes = 768
	eventBytes = 256
	// smallBacklog is the queue size in bytes that a stream may reach even when memory is short.
	smallBacklog = 16 << 10
	// starvedInterval is how often a stream that waits for memory checks again.
	starvedInterval = 100 * time.Millisecond
)

func (w *watcher) memory() int64 { return watchBytes + 2*int64(len(w.span.Start)+len(w.span.End)) }

// memory returns the size of the batch's events and of their encoding.
func (b *Batch) memory() int64 { return 2*int64(b.bytes) + eventBytes*int64(len(b.Events)) }

func (s *Stream) chargeWatch(w *watcher) error {
	if s.budget == nil {
		return nil
	}
	return s.budget.Sessions.Charge(w.memory(), memlimit.ForWatch)
}

func (s *Stream) releaseWatch(w *watcher) {
	if s.budget != nil {
		s.budget.Sessions.Add(-w.memory())
	}
}

// chargeQueued charges the memory of a queued response to the tenant's budget: the given bytes,
// plus the batch b unless it is nil. A batch is charged only once, however many queues hold it.
func (s *Stream) chargeQueued(b *Batch, bytes int64) {
	if s.budget == nil {
		return
	}
	if b != nil && b.queued.Add(1) == 1 {
		bytes += b.memory()
	}
	s.budget.Events.Add(bytes)
}

// releaseQueued returns the memory of a queued response to the tenant's budget, after the response
// was sent or dropped.
func (s *Stream) releaseQueued(it *item) {
	if s.budget == nil {
		return
	}
	bytes := itemCost + mergeCost*int64(len(it.more))
	if it.batch != nil && it.batch.queued.Add(-1) == 0 {
		bytes += it.batch.memory()
	}
	for _, b := range it.more {
		if b.queued.Add(-1) == 0 {
			bytes += b.memory()
		}
	}
	s.budget.Events.Add(-bytes)
}

// hasMemory reports whether the tenant's memory budget allows the stream to queue the batch of
// events b. Pass nil if the batch is not known yet.
func (s *Stream) hasMemory(b *Batch) bool {
	switch {
	case s.budget == nil || !s.budget.Events.Full(memlimit.ForState):
		return true
	case s.cost.Load() >= smallBacklog:
	case b != nil && (b.memory() < smallBacklog || b.queued.Load() > 0):
		return true
	case !s.budget.Events.Full(memlimit.ForCall):
		return true
	}
	s.budget.EventWaits.Add(1)
	return false
}

// starved returns a channel that fires when the stream should check for memory again, or nil if no
// watch waits for memory.
func (s *Stream) starved() <-chan time.Time {
	if s.budget == nil {
		return nil
	}
	s.mu.Lock()
	waiting := len(s.mu.stalled) > 0
	s.mu.Unlock()
	if !waiting {
		return nil
	}
	s.budget.EvictStalled()
	return time.After(starvedInterval)
}
