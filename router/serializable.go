package router

import (
	"context"
	"math"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/eval"
)

// emptyRevision is the revision of a new, empty cluster. All writes have higher revisions, so every
// replica can serve a read at this revision. That holds even on a member that was partitioned right
// after its first start and has never learned a resolved revision.
const emptyRevision = 1

const (
	// catchUpTimeout is how long a serializable read waits for the shards' owners before it
	// considers their quorum lost. A member waits as long for a missing leader.
	catchUpTimeout = 3 * time.Second
	// briefCatchUpTimeout replaces catchUpTimeout if this member is connected to too few voters of
	// a shard. The owner may still reach them.
	briefCatchUpTimeout = 100 * time.Millisecond
	// catchUpRetry is the pause before the owners are queried again.
	catchUpRetry = 20 * time.Millisecond
)

// staleReader serves serializable ranges from local replicas.
//
// A response is exact: it is the state at the highest revision up to which all the replicas that it
// reads are known to have every write ([resolvedTable], [appliedRevisions]). That revision can be
// lower than one which this member has already returned, because an idle shard does not always
// learn that other shards have moved on, and because a follower acknowledges a forwarded write
// before it applies it. A client's read therefore has a floor ([reqctx.RevisionFloor]):
//
//  1. The floor is raised to the newest revision that any of the read's replicas has applied.
//  2. If a replica is not known to be complete up to the floor, the read asks the shard's owner for
//     its resolved revision. That is the current revision, and so at least the floor.
//  3. If the replica does not reach that revision promptly, the read becomes linearizable.
//  4. Only if an owner does not respond, the read is served below its floor.
type staleReader struct {
	cfg         *Config
	shardClient *shardClient
	table       *resolvedTable
	applied     appliedRevisions
}

// serializable serves a range from local replicas. It returns errNotResolved if a shard has no
// local replica, or if the replicas are too far behind.
func (r *staleReader) serializable(ctx context.Context, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	span := keyspace.UserSpan(req.Key, req.RangeEnd)
	if span.Empty() {
		return nil, errNotResolved
	}
	views, err := r.openAtFloor(ctx, span)
	if err != nil {
		return nil, err
	}
	defer views.close()
	// Enforce the compaction revision, because replicas may keep older history.
	exact, compacted := int64(math.MaxInt64), r.cfg.Compacted()
	for _, v := range views {
		exact = min(exact, v.resolved)
		compacted = max(compacted, v.view.CompactRevision())
	}
	at := exact
	if req.Revision > 0 {
		at = req.Revision
	}
	if at > exact || at < compacted || at <= 0 {
		return nil, errNotResolved
	}
	m, err := eval.Range(ctx, views, req, at)
	if memlimit.Refused(err) {
		return nil, err
	}
	if err != nil {
		return nil, errNotResolved
	}
	m.Header = &pb.ResponseHeader{Revision: exact}
	return m, nil
}

// openAtFloor opens the local replicas of a span once they are complete up to the request's floor,
// or once it has given up on their owners.
func (r *staleReader) openAtFloor(ctx context.Context, span keyspace.Span) (multiView, error) {
	views, err := r.open(ctx, span)
	floor, ok := reqctx.RevisionFloor(ctx)
	if err != nil || !ok {
		return views, err
	}
	for _, v := range views {
		floor = max(floor, v.view.Revision())
	}
	began, answered := time.Now(), false
	for {
		behind := views.behind(floor)
		if len(behind) == 0 {
			return views, nil
		}
		if answered {
			views.close()
			return nil, errNotResolved
		}
		remaining := r.catchUpTimeout(behind) - time.Since(began)
		if remaining <= 0 {
			return views, nil
		}
		views.close()
		answered = r.catchUp(ctx, behind, remaining)
		if !answered && !timeutil.Sleep(ctx, catchUpRetry) {
			return nil, ctx.Err()
		}
		views, err = r.open(ctx, span)
		if err != nil {
			return nil, err
		}
	}
}

// catchUpTimeout returns how long a read waits for the owners of the given shards.
func (r *staleReader) catchUpTimeout(shards []uint64) time.Duration {
	m := r.cfg.Placement.Map()
	for _, id := range shards {
		if !crossshard.HasQuorum(m.ByID(id), r.shardClient.connected) {
			return timeutil.ScaleTimeout(briefCatchUpTimeout, r.cfg.Election)
		}
	}
	return timeutil.ScaleTimeout(catchUpTimeout, r.cfg.Election)
}

// catchUp gets the resolved revisions of shards, and gives the local replicas a moment to reach
// them. It reports whether all owners responded within the timeout.
func (r *staleReader) catchUp(ctx context.Context, shards []uint64, timeout time.Duration) (answered bool) {
	query, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	got, err := resolveAll(query, r.shardClient, 0, shards)
	wait, cancel := context.WithTimeout(ctx, copyWait)
	defer cancel()
	for _, res := range got {
		rep, ok := r.cfg.Replicas.Replica(res.Shard)
		if !ok {
			continue
		}
		// An entry that the replica has not reached would only displace a usable one.
		if view, err := rep.View(wait, res.Generation, res.Applied, 0); err == nil {
			view.Close()
			r.table.learn(res)
		}
	}
	return err == nil
}

// open takes a snapshot of each local replica of a span. The caller must close them.
func (r *staleReader) open(ctx context.Context, span keyspace.Span) (multiView, error) {
	pieces, ok := r.shardClient.routes.split(span)
	if !ok {
		return nil, errNotResolved
	}
	applied := r.applied.current()
	views := make(multiView, 0, len(pieces))
	for _, p := range pieces {
		view, ok := r.openPiece(ctx, p)
		if !ok {
			views.close()
			return nil, errNotResolved
		}
		resolved := applied.extend(max(r.table.at(p.desc.Shard, view), emptyRevision))
		views = append(views, patch{span: p.span, view: view, shard: p.desc.Shard, resolved: resolved})
	}
	return views, nil
}

func (r *staleReader) openPiece(ctx context.Context, p piece) (_ View, ok bool) {
	rep, ok := r.cfg.Replicas.Replica(p.desc.Shard)
	if !ok || r.cfg.Quarantined(p.desc.Shard) {
		return nil, false
	}
	view, err := rep.View(ctx, 0, 0, 0)
	if err != nil {
		return nil, false
	}
	if !view.Span().ContainsSpan(p.span) {
		view.Close()
		return nil, false
	}
	return view, true
}

// patch is a snapshot of one local replica, together with the portion of the requested span that is
// read from it.
type patch struct {
	span  keyspace.Span
	view  View
	shard uint64
	// resolved is the revision up to which the snapshot is known to have every write of its shard.
	resolved int64
}

// multiView combines the snapshots of adjacent shards, in key order, into one eval.Reader.
type multiView []patch

// behind returns the shards whose snapshots are not known to be complete up to a revision.
func (w multiView) behind(revision int64) (shards []uint64) {
	for _, p := range w {
		if p.resolved < revision {
			shards = append(shards, p.shard)
		}
	}
	return shards
}

func (w multiView) close() {
	for _, p := range w {
		p.view.Close()
	}
}

func (w multiView) Range(ctx context.Context, span keyspace.Span, o mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	// left is the number of keys that the limit still allows, or negative if there is no limit.
	left := o.Limit
	if left == 0 {
		left = -1
	}
	for i := range w {
		p := w[i]
		if o.Desc {
			p = w[len(w)-1-i]
		}
		in := p.span.Intersect(span)
		if in.Empty() {
			continue
		}
		o.Limit = max(left, 0)
		stopped := false
		err := p.view.Range(ctx, in, o, func(kv *mvccpb.KeyValue) bool {
			if left > 0 {
				left--
			}
			stopped = !fn(kv) || left == 0
			return !stopped
		})
		if err != nil || stopped {
			return err
		}
	}
	return nil
}

func (w multiView) Count(ctx context.Context, span keyspace.Span, rev int64) (n int64, err error) {
	for _, p := range w {
		in := p.span.Intersect(span)
		if in.Empty() {
			continue
		}
		m, err := p.view.Count(ctx, in, rev)
		if err != nil {
			return 0, err
		}
		n += m
	}
	return n, nil
}

func (w multiView) Get(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	for _, p := range w {
		if p.span.Contains(key) {
			return p.view.Get(key, rev)
		}
	}
	return nil, nil
}

func (w multiView) Head(key []byte) (mvcc.Head, error) {
	for _, p := range w {
		if p.span.Contains(key) {
			return p.view.Head(key)
		}
	}
	return mvcc.Head{}, nil
}
