package watch

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// maxRingShares sets the minimum size of a segment's ring buffer. Config.RingBytes is divided
// equally among the segments, but by at most maxRingShares. With more segments, the buffers could
// exceed RingBytes in total, but that many shards are rarely all busy at once.
const maxRingShares = 256

// firstRevision is the revision of an empty store, as in etcd.
const firstRevision = 1

// Hub is one member's watch service. As the shard.Sink of the local replicas, it receives the
// events that they apply and delivers them to the watches of all client streams.
type Hub struct {
	cfg Config
	log *zap.Logger
	// live schedules the groups that deliver live events, which use only memory. history schedules
	// the catch-up groups (cohorts), which read from disk and from other members.
	live, history *scheduler

	topology  atomic.Pointer[topology]
	ringLimit atomic.Int64
	// interest counts the consumers of events: the groups of watchers, and the streams that are
	// served to other members. While it is zero, the ring buffers stay empty.
	interest atomic.Int64
	// seen is the highest revision known to this member, and compacted is the highest known
	// compaction revision.
	seen, compacted atomic.Int64
	// readerBytes is the memory that the history readers of catch-up groups keep between steps.
	readerBytes atomic.Int64
	// feeding is the context of the event streams that this member serves to other members.
	// StopFeeding and Close cancel it.
	feeding     context.Context
	stopFeeding context.CancelFunc
	// sourceSerial is the counter that assigns each new [source] its serial number.
	sourceSerial atomic.Uint64

	mu struct {
		sync.Mutex
		locals map[uint64]*source
		// rebuilt is closed when the mapping of key ranges to event sources (Hub.topology) is
		// replaced.
		rebuilt chan struct{}
		closed  bool
	}
	// background tracks the goroutines that Close waits for. No other lock is acquired while its
	// lock is held.
	background struct {
		sync.Mutex
		sync.WaitGroup
		closed bool
	}
	groups struct {
		sync.Mutex
		live map[spanKey]*group
		// cohorts holds the groups that are reading history, keyed by their span.
		cohorts map[spanKey][]*group
	}
	streams struct {
		sync.Mutex
		open map[*Stream]struct{}
	}
	current   sequencerFailure
	resolve   resolver
	revisions revisionTracker
	staged    stagedParts
	feeds     feeds
	stats     counters
	// inner holds the statistics of the streams that kvd itself uses (NewInnerStream), separately
	// from those of clients.
	inner counters

	ctx    context.Context
	cancel context.CancelFunc
}

var _ shard.Sink = (*Hub)(nil)

// NewHub starts a hub. It must be closed.
func NewHub(cfg Config) *Hub {
	cfg.setDefaults()
	h := &Hub{cfg: cfg, log: cfg.Logger}
	h.seen.Store(firstRevision)
	h.ctx, h.cancel = context.WithCancel(context.Background())
	h.feeding, h.stopFeeding = context.WithCancel(h.ctx)
	h.mu.locals, h.mu.rebuilt = map[uint64]*source{}, make(chan struct{})
	h.groups.live = map[spanKey]*group{}
	h.groups.cohorts = map[spanKey][]*group{}
	h.streams.open = map[*Stream]struct{}{}
	h.resolve.init(h)
	h.revisions.init(cfg.manual)
	h.feeds.init(h)
	workers, readers := cfg.Workers, cfg.CatchUpWorkers
	if cfg.manual {
		workers, readers = 0, 0
	}
	h.live, h.history = newScheduler(workers), newScheduler(readers)
	users := newSegment(keyspace.Users(), h.newSource(0, false))
	h.topology.Store(&topology{segments: []*segment{users}})
	h.ringLimit.Store(int64(cfg.RingBytes))
	return h
}

// Close closes all streams and waits for the hub's background work. No Sink method may be called
// afterward.
func (h *Hub) Close() {
	h.mu.Lock()
	h.mu.closed = true
	h.mu.Unlock()
	h.background.Lock()
	h.background.closed = true
	h.background.Unlock()
	h.cancel()
	h.streams.Lock()
	open := slices.Collect(maps.Keys(h.streams.open))
	h.streams.Unlock()
	for _, s := range open {
		s.Close()
	}
	h.resolve.close()
	h.live.close()
	h.history.close()
	h.background.Wait()
}

// spawn runs f on a goroutine that Close waits for. It does nothing once Close has started.
func (h *Hub) spawn(f func()) {
	if h.cfg.manual {
		h.cfg.spawn(f)
		return
	}
	h.background.Lock()
	defer h.background.Unlock()
	if !h.background.closed {
		h.background.Go(f)
	}
}

// after wakes a task after a delay. It is used to poll for conditions that do not wake the task
// when they change.
func (h *Hub) after(d time.Duration, t *task) {
	if h.cfg.manual {
		return
	}
	time.AfterFunc(d, t.wake)
}

func (h *Hub) newSource(id uint64, local bool) *source {
	return &source{shard: id, local: local, serial: h.sourceSerial.Add(1)}
}

func (h *Hub) saw(rev int64) { syncutil.RaiseAtomic(&h.seen, rev) }

// fail panics because an event or response violates the watch guarantees. Continuing would
// deliver events out of order.
func (h *Hub) fail(err error, fields ...zap.Field) {
	h.log.Panic("watch invariant is broken", append(fields, zap.Error(err))...)
}

// Opened implements shard.Sink.
func (h *Hub) Opened(id uint64, desc *kvdpb.Descriptor, applied uint64, lastRevision int64) {
	h.open(id, desc, applied, lastRevision)
}

// Restored implements shard.Sink. It is called when a replica has installed a Raft snapshot, and
// has therefore skipped some events. Watches below lastRevision read those events from the
// replica's store before they receive newer events.
func (h *Hub) Restored(id uint64, desc *kvdpb.Descriptor, applied uint64, lastRevision int64) {
	h.open(id, desc, applied, lastRevision)
}

func (h *Hub) open(id uint64, desc *kvdpb.Descriptor, applied uint64, lastRevision int64) {
	h.saw(lastRevision)
	syncutil.RaiseAtomic(&h.revisions.passed, lastRevision)
	h.mu.Lock()
	defer h.mu.Unlock()
	src := h.mu.locals[id]
	if src == nil {
		src = h.newSource(id, true)
		h.mu.locals[id] = src
	}
	src.mu.Lock()
	src.mu.generation, src.mu.span = desc.Generation, spanOf(desc)
	src.mu.last = max(src.mu.last, lastRevision)
	for _, seg := range src.mu.segments {
		// Advance only the segments whose keys the replica still has. If the Raft snapshot was
		// taken after a split that this replica had not applied, the replica now has only half of
		// its former keys.
		if src.mu.span.ContainsSpan(seg.span) {
			seg.jump(lastRevision)
		}
	}
	src.mu.Unlock()
	h.rebuildLocked()
	src.mu.Lock()
	src.reachLocked(applied)
	src.mu.Unlock()
}

// Applied implements shard.Sink.
func (h *Hub) Applied(id uint64, applied uint64, events []shard.Event) {
	src := h.local(id)
	if src == nil {
		return
	}
	keep := h.interest.Load() > 0
	limit := int(h.ringLimit.Load())
	src.mu.Lock()
	defer src.mu.Unlock()
	if len(events) > 0 {
		src.mu.last = max(src.mu.last, events[len(events)-1].Revision)
		h.saw(src.mu.last)
		taken := 0
		for _, seg := range src.mu.segments {
			if !keep {
				seg.pass(src.mu.last)
				continue
			}
			entries := entriesOf(events, seg.span)
			if err := seg.append(entries, limit); err != nil {
				h.fail(err, zap.Uint64("shard", id), zap.Uint64("applied", applied))
			}
			taken += len(entries)
			// The replica has reported all events up to revision src.mu.last. Raise the segment's
			// resolved revision to that revision, even if none of the events was in the segment's
			// key range.
			seg.credit(src.mu.last)
		}
		if !keep {
			syncutil.RaiseAtomic(&h.revisions.passed, src.mu.last)
		} else {
			if taken == len(events) {
				// Record the revisions as complete before waking the groups. Otherwise the groups
				// would query the shard owners for them.
				h.revisions.note(events)
			}
			for _, seg := range src.mu.segments {
				seg.wake()
			}
		}
	}
	src.reachLocked(applied)
}

// Split implements shard.Sink. The child's span inherits the parent's resolved revision.
func (h *Hub) Split(parent, _ *kvdpb.Descriptor, applied uint64, revision int64) {
	h.reshaped(parent, applied, revision)
}

// Absorbed implements shard.Sink. It is called when a shard has taken over a neighbor's keys in a
// merge. Watches on the neighbor's keys continue from the revision that the neighbor had reached,
// and read missing events from the store.
//
// The shard's original keys are resolved up to the given revision. No older write to them can
// follow: the owner has applied all revisions that it was assigned, and will only get larger ones.
func (h *Hub) Absorbed(desc *kvdpb.Descriptor, applied uint64, revision int64) {
	h.reshaped(desc, applied, revision)
}

// reshaped records that a split or merge changed a shard's key range, at the given Raft index. The
// hub has received all events of the shard's former key range up to the given revision.
func (h *Hub) reshaped(desc *kvdpb.Descriptor, applied uint64, revision int64) {
	h.saw(revision)
	h.mu.Lock()
	defer h.mu.Unlock()
	src := h.mu.locals[desc.Shard]
	if src == nil {
		return
	}
	src.mu.Lock()
	for _, seg := range src.mu.segments {
		seg.credit(revision)
	}
	src.mu.generation, src.mu.span = desc.Generation, spanOf(desc)
	src.mu.last = max(src.mu.last, revision)
	src.mu.Unlock()
	h.rebuildLocked()
	src.mu.Lock()
	src.reachLocked(applied)
	src.mu.Unlock()
}

// Closed implements shard.Sink.
func (h *Hub) Closed(id uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.locals[id] == nil {
		return
	}
	delete(h.mu.locals, id)
	h.rebuildLocked()
}

// MapChanged notifies the hub of a new range map. It matters only for keys without a local replica.
func (h *Hub) MapChanged() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.mu.closed {
		h.rebuildLocked()
	}
}

// OwnerChanged notifies the hub that a shard has a new owner. It does not block.
func (h *Hub) OwnerChanged(id uint64) {
	h.resolve.ownerChanged(id)
	h.feeds.ownerChanged(id)
}

func (h *Hub) local(id uint64) *source {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.locals[id]
}

func spanOf(d *kvdpb.Descriptor) keyspace.Span { return keyspace.Span{Start: d.Start, End: d.End} }

// entriesOf builds the entries for the events whose keys are in span. events must hold whole
// revisions.
func entriesOf(events []shard.Event, span keyspace.Span) []*entry {
	out := make([]*entry, 0, len(events))
	start, end := 0, 0 // the events of the current revision
	for i := range events {
		if i == end {
			for start = i; end < len(events) && events[end].Revision == events[i].Revision; {
				end++
			}
		}
		if !span.Contains(events[i].KV.Key) {
			continue
		}
		if e, ok := entryOf(&events[i]); ok {
			if events[i].Sole {
				e.revisionEvents = int64(end - start)
			}
			out = append(out, e)
		}
	}
	return out
}
