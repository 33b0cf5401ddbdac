package router

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/ownership"
)

// PastQuery asks for keys as they were.
type PastQuery struct {
	// Key and RangeEnd name keys as in a RangeRequest.
	Key, RangeEnd []byte
	// Revision is the moment; 0 is the present.
	Revision int64
	// Limit is the most keys of a page; 0 leaves it to their size.
	Limit    int64
	KeysOnly bool
}

// PastPage is the beginning of what a PastQuery asks for.
type PastPage struct {
	// Revision is what was read. Further pages are to be asked for at the same.
	Revision int64
	// Kvs are in the order of keys, about half a megabyte or one large one at the most, and the
	// caller's.
	Kvs []*mvccpb.KeyValue
	// Next is the Key of the next page, which may turn out to be empty; nil if this was the last
	// one.
	Next []byte
}

// ReadPast reads a page of what a range was at a revision, over all its shards. Other than the
// reads of clients it reaches below the compaction revision, as far as history does; what is older
// is refused as compacted. Between two pages nothing is held.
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

// PastRange answers a range as RangeStream does, but reaches as far back as ReadPast. The header's
// revision is the one that was read. Where the answer cannot be told in parts it is one.
func (r *Router) PastRange(ctx context.Context, req *pb.RangeRequest, send func(*pb.RangeResponse) error) error {
	p, _, err := r.reads.pastAt(ctx, req.Revision)
	if err != nil {
		return clientError(err)
	}
	if inParts(req) {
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

// inParts tells whether a range can be answered as it is read.
func inParts(req *pb.RangeRequest) bool {
	return !req.CountOnly && req.SortTarget == pb.RangeRequest_KEY && req.SortOrder != pb.RangeRequest_DESCEND && !eval.HasRevisionFilters(req)
}

// Oldest returns the oldest revision that can be read, and how the sequencer saw the present.
func (r *Router) Oldest(ctx context.Context) (int64, ownership.Grant, error) {
	g, err := r.courier.current(ctx)
	if err != nil {
		return 0, g, clientError(err)
	}
	return max(r.reads.oldest(g), emptyRevision), g, nil
}

func (r *reader) oldest(g ownership.Grant) int64 {
	if r.cfg.Oldest == nil {
		return g.Stamp.CompactRevision
	}
	return min(r.cfg.Oldest(), g.Stamp.CompactRevision)
}

// pastAt is readAt for who may read below the compaction revision.
func (r *reader) pastAt(ctx context.Context, revision int64) (readPoint, ownership.Grant, error) {
	g, err := r.courier.current(ctx)
	p := readPoint{at: revision, stamp: g.Stamp}
	switch {
	case err != nil:
	case revision <= 0:
		p.at = g.First
	case revision > g.First:
		err = rpctypes.ErrGRPCFutureRev
	case revision < r.oldest(g):
		err = rpctypes.ErrGRPCCompacted
	}
	return p, g, err
}

// pastError is clientError for a read at a revision. Replicas that no longer have what it needs say
// that they cannot vouch for it.
func (r *reader) pastError(at int64, err error) error {
	if err != nil && r.cfg.Oldest != nil && at < r.cfg.Oldest() {
		return rpctypes.ErrGRPCCompacted
	}
	return clientError(err)
}
