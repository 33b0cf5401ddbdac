package router

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// EmptySum is the checksum that etcd reports for an empty store. It replaces a sum of zero, which
// would look like a missing value in JSON.
const EmptySum = 1084519789

// Hash is a checksum of the state of the whole key space at a revision.
type Hash struct {
	Sum uint32
	// Revision is the revision that was hashed. CompactRevision is normally the cluster's
	// compaction revision. If the cluster was compacted exactly at Revision, it is the previous
	// compaction revision instead. This matches etcd, where compacting at a revision does not
	// change the hash response for that revision.
	Revision, CompactRevision int64
	// Current is the cluster's revision.
	Current int64
}

// HashKV computes the checksum of the key space at rev (0 means the current revision). It reads
// local replicas, and asks another member for shards without one. The result does not depend on the
// member, on shard boundaries, on garbage collection, or on compactions up to rev.
func (r *Router) HashKV(ctx context.Context, rev int64) (Hash, error) {
	h, err := r.reads.hash(ctx, rev)
	return h, clientError(err)
}

// hashProgress lets a retry skip the shards that are already hashed. In a large store, some shard
// is likely to split or move during every attempt.
type hashProgress struct {
	// current was the cluster's revision when the hashing at revision began.
	revision, current int64
	// sums holds the checksums at revision, by the start and end of their key ranges.
	sums map[[2]string]uint32
}

func (r *reader) hash(ctx context.Context, rev int64) (Hash, error) {
	f := r.shardClient.takeFlight()
	defer r.shardClient.putFlight(f)
	var done hashProgress
	for attempt := 0; ; attempt++ {
		at, g, err := r.shardClient.readAt(ctx, rev)
		if err != nil {
			return Hash{}, err
		}
		if len(done.sums) == 0 || done.revision < g.Reading.CompactRevision {
			done = hashProgress{revision: at, current: g.First, sums: map[[2]string]uint32{}}
		}
		h := Hash{Revision: done.revision, CompactRevision: g.Reading.CompactRevision, Current: done.current}
		if rev != 0 && rev == h.CompactRevision {
			h.CompactRevision = r.cfg.CompactedBefore(rev)
		}
		busy, err := r.hashAt(ctx, &h, &done)
		if err == nil {
			return h, nil
		}
		// Retry after an owner failure, or a concurrent split, ownership change or compaction.
		if !mendable(err) && (rev != 0 || !isCompacted(err)) {
			return Hash{}, err
		}
		// Hashing a large store is slow, so exclude the hashing time from the request timeout. Only
		// the time spent waiting counts.
		f.began = f.began.Add(busy)
		if err := r.shardClient.pause(ctx, f, nil, attempt, err); err != nil {
			return Hash{}, err
		}
	}
}

// hashAt computes h.Sum over all shards at h.Revision. It returns the time that it spent hashing,
// which excludes the initial wait for the shard owners.
func (r *reader) hashAt(ctx context.Context, h *Hash, done *hashProgress) (busy time.Duration, err error) {
	m := r.cfg.Placement.Map()
	live := m.Live()
	if len(live) == 0 {
		return 0, errNoRoute
	}
	ids := make([]uint64, len(live))
	for i, d := range live {
		ids[i] = d.Shard
	}
	got, err := resolveAll(ctx, r.shardClient, h.Revision, ids)
	if err != nil {
		return 0, errors.Join(ErrStaleView, err)
	}
	if err := matchMap(m, got); err != nil {
		return 0, err
	}
	began := time.Now()
	for _, res := range got {
		span := [2]string{string(res.Span.Start), string(res.Span.End)}
		sum, ok := done.sums[span]
		if !ok {
			if sum, err = r.hashShard(ctx, res, h); err != nil {
				return time.Since(began), err
			}
			done.sums[span] = sum
		}
		h.Sum += sum
	}
	if h.Sum == 0 {
		h.Sum = EmptySum
	}
	return time.Since(began), nil
}

// matchMap returns ErrStaleView unless every owner reports exactly the key range and generation
// that the range map has for its shard.
//
// The check ensures that each key is hashed exactly once. The map's ranges cover each key once, but
// a shard's actual range can differ, because the shard and the map apply a split or merge at
// different times.
//
// The other replicas need no check. A replica is hashed only if it has the owner's generation, and
// therefore the owner's key range.
func matchMap(m *clusterstate.Map, owners []shard.Resolved) error {
	for _, res := range owners {
		d := m.ByID(res.Shard)
		if res.Generation != d.GetGeneration() || !res.Span.Equal(keyspace.Span{Start: d.GetStart(), End: d.GetEnd()}) {
			return fmt.Errorf("%w: shard %d is being split or merged", ErrStaleView, res.Shard)
		}
	}
	return nil
}

func (r *reader) hashShard(ctx context.Context, res shard.Resolved, h *Hash) (uint32, error) {
	req := &kvdpb.HashRequest{Shard: res.Shard, Generation: res.Generation, Applied: res.Applied, Revision: h.Revision}
	if rep, ok := r.cfg.Replicas.Replica(res.Shard); ok {
		resp, err := r.copies.readHash(ctx, rep, req)
		if !errors.Is(err, mvcc.ErrCorrupt) && !errors.Is(err, shard.ErrClosed) {
			return resp.GetSum(), err
		}
	}
	d := r.cfg.Placement.Map().ByID(res.Shard)
	if d == nil {
		return 0, fmt.Errorf("%w: %w of shard %d", ErrStaleView, errNoRoute, res.Shard)
	}
	rep, member, err := r.shardClient.target(d, 0)
	if err != nil {
		return 0, fmt.Errorf("hash of shard %d: %w", res.Shard, err)
	}
	if rep != nil { // target chose a local replica, which has only just started
		resp, err := r.copies.readHash(ctx, rep, req)
		return resp.GetSum(), err
	}
	conn, err := r.shardClient.conn(member)
	if err != nil {
		return 0, fmt.Errorf("hash of shard %d: %w", res.Shard, err)
	}
	tracked, done := r.shardClient.links.To(member).Track(ctx, req.Shard)
	defer done()
	resp, err := kvdpb.NewShardsClient(conn).Hash(tracked, req)
	if status.Code(err) == codes.Aborted || err != nil && tracked.Err() != nil && ctx.Err() == nil {
		err = errors.Join(ErrStaleView, err)
	}
	if err != nil {
		return 0, fmt.Errorf("hash of shard %d at member %016x: %w", res.Shard, member, err)
	}
	return resp.Sum, nil
}

// readHash computes the checksum of a local replica, after waiting for the replica to reach the
// owner's applied index.
func (c *copies) readHash(ctx context.Context, rep Replica, req *kvdpb.HashRequest) (*kvdpb.HashResponse, error) {
	view, err := rep.View(ctx, req.Generation, req.Applied, req.Revision)
	if err != nil {
		return nil, fmt.Errorf("hash of shard %d: %w", req.Shard, err)
	}
	defer view.Close()
	sum, err := view.StateHash(ctx, view.Span(), req.Revision)
	return &kvdpb.HashResponse{Sum: sum}, c.unreadable(req.Shard, err)
}
