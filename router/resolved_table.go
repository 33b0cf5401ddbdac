package router

import (
	"bytes"
	"context"
	"maps"
	"math"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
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
// readers. So an entry is refreshed only in two cases:
//
//   - A serializable read needs a newer revision (see [staleReader]).
//   - Every idleTicks ticks of the refresh loop, unless the cluster is idle (see
//     staleReader.settled). This bounds how stale the entry is if this member becomes partitioned.
type resolvedTable struct {
	mu     sync.RWMutex
	shards map[uint64]shard.Resolved
}

func newResolvedTable() *resolvedTable {
	return &resolvedTable{shards: make(map[uint64]shard.Resolved)}
}

func (t *resolvedTable) learn(rs ...shard.Resolved) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range rs {
		if old, ok := t.shards[r.Shard]; !ok || r.Generation > old.Generation || (r.Generation == old.Generation && r.Revision > old.Revision) {
			t.shards[r.Shard] = r
		}
	}
}

// keep removes the entries of the shards that no longer exist.
func (t *resolvedTable) keep(live func(shard uint64) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.shards, func(id uint64, _ shard.Resolved) bool { return !live(id) })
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

// revision returns the cached resolved revision for the shard's current generation, or 0.
func (t *resolvedTable) revision(d *kvdpb.Descriptor) int64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if r := t.shards[d.Shard]; r.Generation == d.Generation {
		return r.Revision
	}
	return 0
}

// idleTicks is the number of intervals after which each shard's resolved revision is refreshed.
const idleTicks = 5

// refreshResolved periodically refreshes the resolved revisions of the local replicas, a part of
// them in each interval. While [staleReader.settled] reports that nothing needs a refresh, it sends
// no queries and wakes only every idleTicks intervals.
func (r *staleReader) refreshResolved(ctx context.Context) {
	pause, suspended := r.cfg.ResolveInterval, false
	for tick := uint64(0); timeutil.Sleep(ctx, pause); tick++ {
		switch {
		case r.settled():
			pause, suspended = idleTicks*r.cfg.ResolveInterval, true
		case suspended:
			r.refreshDue(ctx, func(uint64) bool { return true })
			pause, suspended = r.cfg.ResolveInterval, false
		default:
			r.refreshOnce(ctx, tick)
		}
	}
}

// settled reports whether the resolved revisions need no refresh. That is the case if every shard
// has a local replica, and each replica is known to be complete up to both the newest write and the
// compaction revision.
func (r *staleReader) settled() bool {
	newest, resolved := r.cfg.Compacted(), int64(math.MaxInt64)
	for _, d := range r.cfg.Placement.Map().Live() {
		rep, ok := r.cfg.Replicas.Replica(d.Shard)
		if !ok {
			return false
		}
		applied := rep.Brief().GetRevision()
		newest, resolved = max(newest, applied), min(resolved, max(applied, r.table.revision(d), emptyRevision))
	}
	return resolved >= newest
}

// refreshOnce refreshes the resolved revisions of the shards that are due at the given tick of the
// refresh loop.
func (r *staleReader) refreshOnce(ctx context.Context, tick uint64) {
	r.refreshDue(ctx, func(shard uint64) bool { return (shard+tick)%idleTicks == 0 })
}

// refreshDue queries and stores the resolved revisions of the due shards. It ignores failures.
func (r *staleReader) refreshDue(ctx context.Context, due func(shard uint64) bool) {
	ctx, cancel := context.WithTimeout(ctx, max(r.cfg.ResolveInterval, time.Second))
	defer cancel()
	m := r.cfg.Placement.Map()
	var ids []uint64
	for _, d := range m.Live() {
		if _, ok := r.cfg.Replicas.Replica(d.Shard); ok && due(d.Shard) {
			ids = append(ids, d.Shard)
		}
	}
	if len(ids) == 0 {
		return
	}
	got, _ := resolveAll(ctx, r.shardClient, 0, ids)
	r.table.learn(got...)
	r.table.keep(func(id uint64) bool { return m.ByID(id) != nil })
}
