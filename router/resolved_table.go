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

// errNotResolved: no local replica can answer a serializable read.
var errNotResolved = status.Error(codes.Unavailable, "kvd: no local replica can answer")

// resolvedTable remembers what owners said of shards that have a replica here,
// so that serializable reads of idle shards are not forever old.
//
// Each answer costs its owner a round of raft unless it has other readers, so a
// thousand shards that nobody uses must not be asked about by every member each
// second. Shards that serializable reads have touched within wantedFor are asked
// about at each tick; of the others each one at every idleTicks-th. That is how old
// they are at most on a member that loses its connections. The first read of
// such a shard does not make do with it: it asks first, for firstPatience at most. Where nothing
// was written since the last answers, nobody is asked (staleReader.settled).
type resolvedTable struct {
	mu     sync.RWMutex
	shards map[uint64]shard.Resolved
	// wanted is when a shard was last read, in nanoseconds of the monotonic clock
	// since began.
	wanted map[uint64]*atomic.Int64
	began  time.Time

	// asking is held by the one first read that asks.
	asking chan struct{}
	// read has a token when a shard has become wanted.
	read chan struct{}
}

const (
	wantedFor     = time.Minute
	idleTicks     = 5
	firstPatience = 250 * time.Millisecond
	// wantedStep is how exact it is known when a shard was last read, so that reads
	// do not all write.
	wantedStep = time.Second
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

// at returns the revision at which a view is exact: every write of its span up
// to it is in the view, and none is missing.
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

// touch notes that shards are read, and returns those that were not for long.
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
		case at-last >= int64(wantedFor):
			cold = append(cold, p.desc.Shard)
		case at-last >= int64(wantedStep):
			w.Store(at)
		}
	}
	return cold
}

// want makes shards ones that are read.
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

// wantedAny tells whether any shard was read within wantedFor.
func (t *resolvedTable) wantedAny(now time.Time) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, w := range t.wanted {
		if int64(now.Sub(t.began))-w.Load() < int64(wantedFor) {
			return true
		}
	}
	return false
}

// revision is what the owner of a shard has said last in its present generation; 0 if nothing.
func (t *resolvedTable) revision(d *kvdpb.Descriptor) int64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if r := t.shards[d.Shard]; r.Generation == d.Generation {
		return r.Revision
	}
	return 0
}

// due tells whether a shard is to be asked about at a tick.
func (t *resolvedTable) due(id, tick uint64, now time.Time) bool {
	if (id+tick)%idleTicks == 0 {
		return true
	}
	t.mu.RLock()
	defer t.mu.RUnlock()
	w := t.wanted[id]
	return w != nil && int64(now.Sub(t.began))-w.Load() < int64(wantedFor)
}
