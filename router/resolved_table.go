package router

import (
	"bytes"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// errNotResolved means that the local replicas cannot serve a serializable read.
var errNotResolved = status.Error(codes.Unavailable, "kvd: no local replica can answer")

// resolvedTable caches the resolved revisions that owners have reported for local replicas. A
// replica has every write up to its resolved revision. Without the cache, serializable reads of an
// idle shard would stay at the revision of the shard's last write.
//
// Refreshing an entry costs the shard's owner a Raft round trip, unless the owner has other
// readers. So members must not refresh a thousand unused shards every second:
//
//   - A shard that had a serializable read within recentReadWindow is refreshed on every tick of
//     the refresh loop.
//   - Any other shard is refreshed every idleTicks ticks. This bounds how stale its entry is if
//     this member becomes partitioned. The first read of such a shard waits up to firstReadTimeout
//     for a refresh.
//   - In an idle cluster, nothing is refreshed (see staleReader.settled).
type resolvedTable struct {
	mu     sync.RWMutex
	shards map[uint64]shard.Resolved
	// wanted holds the time of each shard's last serializable read. Times are in nanoseconds after
	// the time in the field "began", on the monotonic clock.
	wanted map[uint64]*atomic.Int64
	began  time.Time

	// asking is a semaphore that lets one read at a time refresh idle shards.
	asking chan struct{}
	// read is signaled when a serializable read arrives for a shard that has had no recent reads.
	read chan struct{}
}

const (
	recentReadWindow = time.Minute
	idleTicks        = 5
	firstReadTimeout = 250 * time.Millisecond
	// lastReadGranularity is the minimum time between updates of a shard's last-read time. Skipping
	// the updates in between saves an atomic store on most reads.
	lastReadGranularity = time.Second
)

func newResolvedTable() *resolvedTable {
	return &resolvedTable{shards: make(map[uint64]shard.Resolved), wanted: make(map[uint64]*atomic.Int64),
		began: time.Now(), asking: make(chan struct{}, 1), read: make(chan struct{}, 1)}
}

func (t *resolvedTable) learn(rs []shard.Resolved, live func(shard uint64) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range rs {
		if old, ok := t.shards[r.Shard]; !ok || r.Generation > old.Generation || (r.Generation == old.Generation && r.Revision > old.Revision) {
			t.shards[r.Shard] = r
		}
	}
	for id := range t.shards {
		if !live(id) {
			delete(t.shards, id)
		}
	}
	for id := range t.wanted {
		if !live(id) {
			delete(t.wanted, id)
		}
	}
}

// at returns the highest revision up to which the replica snapshot v is known to contain every
// write to its key range. id is the shard's ID.
func (t *resolvedTable) at(id uint64, v View) int64 {
	rev := v.Revision()
	t.mu.RLock()
	defer t.mu.RUnlock()
	span := v.Span()
	if r, ok := t.shards[id]; ok && r.Generation == v.Generation() && r.Applied <= v.Applied() &&
		bytes.Equal(r.Span.Start, span.Start) && bytes.Equal(r.Span.End, span.End) {
		rev = max(rev, r.Revision)
	}
	return rev
}

// touch is called for each serializable read, and returns the IDs of the shards that have had no
// such read within recentReadWindow. For the other shards, it updates the time of the last read.
func (t *resolvedTable) touch(pieces []piece, now time.Time) (cold []uint64) {
	at := int64(now.Sub(t.began))
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, p := range pieces {
		w := t.wanted[p.desc.Shard]
		if w == nil {
			cold = append(cold, p.desc.Shard)
			continue
		}
		switch last := w.Load(); {
		case at-last >= int64(recentReadWindow):
			cold = append(cold, p.desc.Shard)
		case at-last >= int64(lastReadGranularity):
			w.Store(at)
		}
	}
	return cold
}

// want marks shards as recently read, and wakes the refresh loop.
func (t *resolvedTable) want(shards []uint64, now time.Time) {
	at := int64(now.Sub(t.began))
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range shards {
		w := t.wanted[id]
		if w == nil {
			w = &atomic.Int64{}
			t.wanted[id] = w
		}
		w.Store(at)
	}
	select {
	case t.read <- struct{}{}:
	default:
	}
}

// wantedAny reports whether any shard was read within recentReadWindow.
func (t *resolvedTable) wantedAny(now time.Time) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, w := range t.wanted {
		if int64(now.Sub(t.began))-w.Load() < int64(recentReadWindow) {
			return true
		}
	}
	return false
}

// revision returns the cached resolved revision for the shard's current generation, or 0.
func (t *resolvedTable) revision(d *kvdpb.Descriptor) int64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if r := t.shards[d.Shard]; r.Generation == d.Generation {
		return r.Revision
	}
	return 0
}

// due reports whether a shard's resolved revision should be refreshed at the given tick of the
// refresh loop.
func (t *resolvedTable) due(id, tick uint64, now time.Time) bool {
	if (id+tick)%idleTicks == 0 {
		return true
	}
	t.mu.RLock()
	defer t.mu.RUnlock()
	w := t.wanted[id]
	return w != nil && int64(now.Sub(t.began))-w.Load() < int64(recentReadWindow)
}
