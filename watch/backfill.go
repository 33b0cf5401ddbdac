package watch

import (
	"context"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/internal/invariants"
)

const (
	// backfillScans is how often watches scan a segment's history before it is loaded into memory.
	// Loading also reads the values of unwatched keys, so it does not pay for a few watches.
	backfillScans = 4
	// firstBackfillStep is the number of revisions in the first step. Later steps adapt to
	// Config.WindowBytes.
	firstBackfillStep = 256
)

// backfill extends a segment's ring buffer into the past, while many watches read the same history
// from disk. That happens when clients resume on a member that has restarted or had no watches.
// Their ranges and revisions differ, so they cannot share a catch-up group.
//
// Each read from disk adds at most one step, and the ring buffer stays within its limit.
type backfill struct {
	// mu is held during a step, and is only acquired with TryLock.
	mu sync.Mutex
	// floor is the segment's floor after the last step. If the floor has risen since, the ring
	// buffer is dropping events, and the counting starts again.
	floor int64
	// scanned counts the revisions that were read from disk. They lie in [oldest, newest].
	scanned, oldest, newest int64
	// step is the number of revisions to load next, or 0 if the ring buffer is full.
	step int64
}

// backfillAfterScan records that the revisions [from, next) of a segment were read from the
// snapshot sn, and loads one step if that history is in demand. v must be older than sn.
func (h *Hub) backfillAfterScan(ctx context.Context, s *segment, v contents, sn Snapshot, from, next int64) {
	b := &s.backfill
	if v.have < v.floor || !b.mu.TryLock() {
		return // a store that lags lacks some of the events below the ring buffer
	}
	defer b.mu.Unlock()
	floor := s.contents().floor
	if floor > v.floor {
		return
	}
	if b.floor != floor {
		b.floor, b.scanned, b.oldest, b.newest, b.step = floor, 0, from, floor, firstBackfillStep
	}
	b.scanned += min(next, v.floor+1) - from
	b.oldest = min(b.oldest, from)
	first := max(b.oldest, floor-b.step+1)
	if first > floor || b.scanned/backfillScans <= b.newest-b.oldest {
		return
	}
	var entries []*entry
	limit, bytes := int(h.ringLimit.Load()), 0
	next, err := sn.Events(ctx, s.span, first, floor, h.cfg.WindowBytes, func(rev, sub int64, kv *mvccpb.KeyValue, tombstone bool) bool {
		if e, ok := newEntry(rev, sub, kv, tombstone); ok {
			entries, bytes = append(entries, e), bytes+e.memory()
		}
		return bytes <= limit
	})
	switch {
	case err != nil:
		b.floor = 0 // start again, because a compaction may have passed b.oldest
	case next <= min(floor, sn.LastRevision()):
		b.step = (floor - first + 1) / 2 // the events do not reach the ring buffer
	case !s.prepend(entries, bytes, first, floor, limit):
		b.step = 0
	default:
		b.floor = first - 1
		if bytes < h.cfg.WindowBytes/2 {
			b.step = max(b.step, 2*(floor-first+1))
		}
	}
}

// prepend adds all events of the revisions [first, last], which take the given bytes, to the start
// of the ring buffer. It fails if they do not fit, or if the buffer no longer starts after last.
func (s *segment) prepend(entries []*entry, bytes int, first, last int64, limit int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.frozen || s.mu.floor != last || s.mu.bytes+bytes > limit {
		return false
	}
	s.mu.entries = slices.Concat(entries, s.mu.entries)
	s.mu.first -= int64(len(entries))
	for i, e := range entries {
		s.placeLocked(e, s.mu.first+int64(i))
	}
	s.mu.floor = first - 1
	if invariants.Enabled {
		s.checkLocked(len(s.mu.entries))
	}
	return true
}
