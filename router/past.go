package router

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/ownership"
)

// PastQuery is a request for keys as of an earlier revision.
type PastQuery struct {
	// Key and RangeEnd select the keys to read, as in etcd's RangeRequest.
	Key, RangeEnd []byte
	// Revision is the revision to read at, or 0 for the current one.
	Revision int64
	// Limit is the maximum number of keys per page. With 0, pages are limited only by size.
	Limit    int64
	KeysOnly bool
}

// PastPage is the first page of the keys that match a PastQuery.
type PastPage struct {
	// Revision is the revision that was read. Request further pages at the same revision.
	Revision int64
	// Kvs holds the page's keys in key order. The caller owns the slice. A page ends once its size
	// reaches about 512 KiB.
	Kvs []*mvccpb.KeyValue
	// Next is the key at which the next page starts, or nil after the last page. Pass it as
	// PastQuery.Key to read that page, which may be empty.
	Next []byte
}

// ReadPast reads one page of a range as of a revision. Unlike Range, it can read below the
// compaction revision, down to the oldest revision that replicas keep (the history floor). For
// older revisions it returns etcd's "compacted" error. No resources are held between pages.
func (r *Router) ReadPast(ctx context.Context, q PastQuery) (*PastPage, error) {
	p, _, err := r.reads.pastAt(ctx, q.Revision)
	if err != nil {
		return nil, clientError(err)
	}
	page := &PastPage{Revision: p.at}
	spec := scanSpec{span: keyspace.UserSpan(q.Key, q.RangeEnd), keysOnly: q.KeysOnly, limit: noLimit(q.Limit)}
	if _, err := r.reads.scan(ctx, spec, p, func(kvs []*mvccpb.KeyValue) error {
		page.Kvs = kvs
		return errEnough
	}); err != nil && !errors.Is(err, errEnough) {
		return nil, r.reads.pastError(p.at, err)
	}
	if n := len(page.Kvs); n > 0 {
		next := keyspace.Key(keyspace.User(page.Kvs[n-1].Key)).End
		if !(keyspace.Span{Start: next, End: spec.span.End}).Empty() {
			page.Next, _ = keyspace.UserKey(next)
		}
	}
	return page, nil
}

// PastRange is like RangeStream, but can read as far back as ReadPast. The header has the revision
// that was read. A request that cannot be streamed gets a single response.
func (r *Router) PastRange(ctx context.Context, req *pb.RangeRequest, send func(*pb.RangeResponse) error) error {
	p, _, err := r.reads.pastAt(ctx, req.Revision)
	if err != nil {
		return clientError(err)
	}
	if streamable(req) {
		return r.reads.pastError(p.at, r.reads.streamAt(ctx, req, p, p.at, send))
	}
	m := &pb.RangeResponse{}
	if !keyspace.UserSpan(req.Key, req.RangeEnd).Empty() {
		if m, err = r.reads.rangeAt(ctx, req, p); err != nil {
			return r.reads.pastError(p.at, err)
		}
	}
	m.Header = &pb.ResponseHeader{Revision: p.at}
	return send(m)
}

// streamable reports whether a range's response can be streamed while its keys are being read.
func streamable(req *pb.RangeRequest) bool {
	return !req.CountOnly && req.SortTarget == pb.RangeRequest_KEY && req.SortOrder != pb.RangeRequest_DESCEND && !eval.HasRevisionFilters(req)
}

// Oldest returns the oldest revision that ReadPast can read with ctx. It also returns the
// sequencer's response, which holds the current revision.
func (r *Router) Oldest(ctx context.Context) (int64, ownership.Grant, error) {
	g, err := r.shardClient.current(ctx)
	if err != nil {
		return 0, g, clientError(err)
	}
	if reqctx.HidesCompacted(ctx) {
		return max(g.Reading.CompactRevision, emptyRevision), g, nil
	}
	return max(r.reads.oldest(g), emptyRevision), g, nil
}

func (r *reader) oldest(g ownership.Grant) int64 {
	return min(r.cfg.Oldest(), g.Reading.CompactRevision)
}

// pastAt validates the revision of a read, like [shardClient.readAt]. It also accepts compacted
// revisions, as long as the replicas still keep them and ctx does not hide them.
func (r *reader) pastAt(ctx context.Context, revision int64) (readPoint, ownership.Grant, error) {
	g, err := r.shardClient.current(ctx)
	p := readPoint{at: revision, reading: g.Reading}
	switch {
	case err != nil:
	case revision <= 0:
		p.at = g.First
	case revision > g.First:
		err = rpctypes.ErrGRPCFutureRev
	case revision < r.oldest(g) || r.cfg.Lost != nil && r.cfg.Lost(revision):
		err = rpctypes.ErrGRPCCompacted
	case revision < g.Reading.CompactRevision && reqctx.HidesCompacted(ctx):
		err = status.Errorf(codes.PermissionDenied,
			"kvd: revision %d is compacted, and reading revisions before %d needs the root role", revision, g.Reading.CompactRevision)
	}
	return p, g, err
}

// pastError is like clientError, but returns ErrGRPCCompacted if the history at the revision has
// been discarded in the meantime. The replicas report that case only as ErrStaleView.
func (r *reader) pastError(at int64, err error) error {
	if err != nil && at < r.cfg.Oldest() {
		return rpctypes.ErrGRPCCompacted
	}
	return clientError(err)
}
