package router

import (
	"bytes"
	"maps"
	"sync"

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
