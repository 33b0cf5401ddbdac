package router

import (
	"context"
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/internal/admission/memlimit"
	"github.com/kvd-io/kvd/internal/request/reqctx"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/eval"
)

// emptyRevision is the revision of a new, empty cluster. All writes have higher revisions, so every
// replica can serve a read at this revision. That holds even on a member that was partitioned right
// after its first start and has never learned a resolved revision.
const emptyRevision = 1

// staleReader serves serializable ranges from local replicas.
type staleReader struct {
	cfg         *Config
	shardClient *shardClient
	table       *resolvedTable
}

// serializable serves a range from local replicas. By default, it reads at the highest revision up
// to which all these replicas are known to have every write. It contacts other members only for the
// first read of an idle shard (see resolvedTable). It returns errNotResolved if a shard has no
// local replica, or if the replicas are too far behind.
func (r *staleReader) serializable(ctx context.Context, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	span := keyspace.UserSpan(req.Key, req.RangeEnd)
	if span.Empty() {
		return nil, errNotResolved
	}
	pieces, ok := r.shardClient.routes.split(span)
	if !ok {
		return nil, errNotResolved
	}
	r.warm(ctx, pieces)
	scoped := reqctx.WithReadScope(ctx, span.Start, span.End)
	views := make(multiView, 0, len(pieces))
	defer func() {
		for _, v := range views {
			v.view.Close()
		}
	}()
	exact, compacted := int64(math.MaxInt64), int64(0)
	if r.cfg.Compacted != nil { // enforce the compaction revision, because replicas may keep older history
		compacted = r.cfg.Compacted()
	}
	for _, p := range pieces {
		rep, ok := r.cfg.Replicas.Replica(p.desc.Shard)
		if !ok || r.cfg.Fenced(p.desc.Shard) {
			return nil, errNotResolved
		}
		view, err := rep.View(scoped, 0, 0, 0)
		if err != nil {
			return nil, errNotResolved
		}
		views = append(views, patch{span: p.span, view: view})
		if !view.Span().ContainsSpan(p.span) {
			return nil, errNotResolved
		}
		exact = min(exact, max(r.table.at(p.desc.Shard, view), emptyRevision))
		compacted = max(compacted, view.CompactRevision())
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

// patch is a snapshot of one local replica, together with the portion of the requested span that is
// read from it.
type patch struct {
	span keyspace.Span
	view View
}

// multiView combines the snapshots of adjacent shards, in key order, into one eval.Reader.
type multiView []patch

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
