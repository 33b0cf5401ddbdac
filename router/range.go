package router

import (
	"bytes"
	"context"
	"errors"
	"math"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/ownership"
)

const (
	// maxParallel limits how many shards one request queries concurrently.
	maxParallel = 16
	// compactedRetries is how many times a read at the current revision restarts because that
	// revision was compacted during the read.
	compactedRetries = 3
)

// reader serves all reads that see a single revision: ranges, key streams, history reads, tree
// listings and hashes. It reads from the shard's owner, or from another replica once that replica
// has reached the raft index that the owner reported.
type reader struct {
	cfg         *Config
	shardClient *shardClient
	stale       *staleReader
	copies      *copies
	near        *nearCopies
	counts      rangeCounts
}

func (r *reader) doRange(ctx context.Context, req *pb.RangeRequest, raw []byte) (Response, error) {
	if r.cfg.Standby() {
		return r.doRangeAcross(ctx, req, false)
	}
	if req.Serializable {
		m, err := r.stale.serializable(ctx, req)
		if err == nil {
			return Response{Message: m, Revision: m.Header.Revision}, nil
		}
		if !errors.Is(err, errNotResolved) {
			return Response{}, err
		}
	}
	if len(req.RangeEnd) == 0 {
		f := r.shardClient.takeFlight()
		q := op{kind: link.OpRange, rng: req, raw: raw, get: true}
		q.span, f.buf = pointSpan(f.buf, req.Key)
		res, err := r.shardClient.requestOwnerIn(ctx, f, &q)
		r.shardClient.putFlight(f)
		if errors.Is(err, link.ErrTooLarge) {
			return r.doRangeAcross(ctx, req, true)
		}
		return res.response(), err
	}
	q := op{kind: link.OpRange, rng: req, raw: raw, span: keyspace.UserSpan(req.Key, req.RangeEnd)}
	if q.span.Empty() {
		return r.emptyRange(ctx, req)
	}
	if r.splits(q.span) {
		return r.doRangeAcross(ctx, req, false)
	}
	res, err := r.readPiece(ctx, &q)
	if errors.Is(err, errSplit) || errors.Is(err, link.ErrTooLarge) {
		return r.doRangeAcross(ctx, req, errors.Is(err, link.ErrTooLarge))
	}
	return res.response(), err
}

// splits reports whether a span crosses shards, according to the known routes.
func (r *reader) splits(span keyspace.Span) bool {
	d := r.shardClient.routes.lookup(span.Start)
	return d != nil && bytes.Compare(span.End, d.End) > 0
}

func (r *reader) doRangeAcross(ctx context.Context, req *pb.RangeRequest, stream bool) (Response, error) {
	m, err := r.rangeAcross(ctx, req, stream)
	if err != nil {
		return Response{}, err
	}
	return Response{Message: m, Revision: m.Header.Revision}, nil
}

// emptyRange returns the response for a range whose span is empty.
func (r *reader) emptyRange(ctx context.Context, req *pb.RangeRequest) (Response, error) {
	_, g, err := r.shardClient.readAt(ctx, req.Revision)
	if err != nil {
		return Response{}, err
	}
	m := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: g.First}}
	return Response{Message: m, Revision: g.First}, nil
}

// rangeAcross serves a cross-shard range. It reads all shards at one revision: the requested one,
// or one that was current after the request arrived.
//
// A limited range in key order reads shard by shard until it reaches the limit, and only counts the
// keys of the remaining shards. Any other range reads all shards in parallel, and then sorts and
// limits the combined results.
//
// stream is set if an attempt has already failed with link.ErrTooLarge. The range is then streamed
// at once, so that the owner does not read and discard it a second time.
func (r *reader) rangeAcross(ctx context.Context, req *pb.RangeRequest, stream bool) (*pb.RangeResponse, error) {
	read := r.rangeAt
	if stream {
		read = r.readBulk
	}
	for try := 0; ; try++ {
		at, g, err := r.shardClient.readAt(ctx, req.Revision)
		if err != nil {
			return nil, err
		}
		m, err := read(ctx, req, readPoint{at: at, reading: g.Reading})
		if err == nil {
			if invariants.Enabled {
				checkRangeAt(req, m, at)
			}
			m.Header = &pb.ResponseHeader{Revision: g.First}
			return m, nil
		}
		if req.Revision > 0 || try == compactedRetries || !isCompacted(err) {
			return nil, err
		}
	}
}

func isCompacted(err error) bool {
	return errors.Is(clientError(err), rpctypes.ErrGRPCCompacted)
}

// readPoint is the revision at which a cross-shard read reads all its shards. The field "stamp"
// holds the sequencer's epoch and clock time from the response that supplied the current revision.
type readPoint struct {
	at      int64
	reading ownership.Reading
}

func (r *reader) rangeAt(ctx context.Context, req *pb.RangeRequest, p readPoint) (*pb.RangeResponse, error) {
	span := keyspace.UserSpan(req.Key, req.RangeEnd)
	desc := req.SortTarget == pb.RangeRequest_KEY && req.SortOrder == pb.RangeRequest_DESCEND
	if req.Limit > 0 && req.Limit < math.MaxInt64 && !req.CountOnly && req.SortTarget == pb.RangeRequest_KEY && !eval.HasRevisionFilters(req) {
		return r.limited(ctx, req, span, p, desc)
	}
	each := req
	if req.KeysOnly && req.SortTarget == pb.RangeRequest_VALUE {
		each = shallowCopy(req)
		each.KeysOnly = false
	}
	answers, err := r.gather(ctx, each, span, p)
	if err != nil {
		return nil, err
	}
	if desc {
		slices.Reverse(answers)
	}
	m := &pb.RangeResponse{}
	for _, a := range answers {
		m.Kvs = append(m.Kvs, a.Kvs...)
		m.Count += a.Count
		m.More = m.More || a.More
	}
	eval.Arrange(req, m)
	return m, nil
}

// shallowCopy copies the fields of a request.
func shallowCopy(req *pb.RangeRequest) *pb.RangeRequest {
	return &pb.RangeRequest{
		Key: req.Key, RangeEnd: req.RangeEnd, Limit: req.Limit, Revision: req.Revision, SortOrder: req.SortOrder,
		SortTarget: req.SortTarget, Serializable: req.Serializable, KeysOnly: req.KeysOnly, CountOnly: req.CountOnly,
		MinModRevision: req.MinModRevision, MaxModRevision: req.MaxModRevision,
		MinCreateRevision: req.MinCreateRevision, MaxCreateRevision: req.MaxCreateRevision,
	}
}

// limited serves a cross-shard range that has a limit and is sorted by key. It reads the shards one
// by one until it reaches the limit, and counts the keys of the later shards in parallel.
func (r *reader) limited(ctx context.Context, req *pb.RangeRequest, span keyspace.Span, p readPoint, desc bool) (*pb.RangeResponse, error) {
	pieces, ok := r.shardClient.routes.split(span)
	if !ok {
		return nil, errNoRoute
	}
	if desc {
		slices.Reverse(pieces)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	rest := make(chan counted, 1)
	go func() { rest <- r.countPieces(ctx, pieces[1:], p) }()
	m := &pb.RangeResponse{}
	each := shallowCopy(req)
	var err error
	for i := 0; i < len(pieces) && int64(len(m.Kvs)) < req.Limit; i++ {
		each.Limit = req.Limit - int64(len(m.Kvs))
		var answers []*pb.RangeResponse
		if answers, err = r.gather(ctx, each, pieces[i].span, p); err != nil {
			break
		}
		if desc {
			slices.Reverse(answers)
		}
		for _, a := range answers {
			m.Kvs = append(m.Kvs, a.Kvs...)
			if i == 0 {
				m.Count += a.Count
			}
		}
		m.Kvs = m.Kvs[:min(int64(len(m.Kvs)), req.Limit)]
	}
	if err != nil {
		cancel()
	}
	others := <-rest
	if err == nil {
		err = others.err
	}
	if err != nil {
		return nil, err
	}
	m.Count += others.n
	m.More = m.Count > int64(len(m.Kvs))
	return m, nil
}

type counted struct {
	n   int64
	err error
}

// countPieces returns the total number of keys in the given per-shard spans, which it counts in
// parallel.
func (r *reader) countPieces(ctx context.Context, pieces []piece, p readPoint) (c counted) {
	counts := make([]int64, len(pieces))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxParallel)
	for i := range pieces {
		group.Go(func() (err error) {
			counts[i], err = r.count(ctx, pieces[i].span, p)
			return err
		})
	}
	c.err = group.Wait()
	for _, n := range counts {
		c.n += n
	}
	return c
}

// count counts the keys of a span.
func (r *reader) count(ctx context.Context, span keyspace.Span, p readPoint) (n int64, err error) {
	answers, err := r.gather(ctx, &pb.RangeRequest{CountOnly: true}, span, p)
	for _, a := range answers {
		n += a.Count
	}
	return n, err
}

// gather reads all shards of a span in parallel at one revision, and returns their responses in key
// order.
func (r *reader) gather(ctx context.Context, req *pb.RangeRequest, span keyspace.Span, p readPoint) ([]*pb.RangeResponse, error) {
	pieces, ok := r.shardClient.routes.split(span)
	if !ok {
		return nil, errNoRoute
	}
	if len(pieces) == 1 {
		return r.gatherPiece(ctx, req, span, p)
	}
	answers := make([][]*pb.RangeResponse, len(pieces))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxParallel)
	for i := range pieces {
		group.Go(func() (err error) {
			answers[i], err = r.gatherPiece(ctx, req, pieces[i].span, p)
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	return slices.Concat(answers...), nil
}

// gatherPiece reads a span that the caller found to be within one shard. If the shard has been
// split since, it calls [reader.gather] to read the span from the new shards.
func (r *reader) gatherPiece(ctx context.Context, req *pb.RangeRequest, span keyspace.Span, p readPoint) ([]*pb.RangeResponse, error) {
	sub := subRange(req, span)
	q := op{kind: link.OpRange, rng: sub, span: span, readRev: p.at, reading: p.reading}
	res, err := r.readPiece(ctx, &q)
	switch {
	case errors.Is(err, errSplit):
		return r.gather(ctx, req, span, p)
	case errors.Is(err, link.ErrTooLarge):
		m, err := r.readBulk(ctx, sub, p)
		return []*pb.RangeResponse{m}, err
	case err != nil:
		return nil, err
	}
	if t := memlimit.Of(ctx); t != nil && res.Body != nil {
		n := int64(res.Body.Len())
		if err := t.Take(memlimit.Size{Sent: n, Kept: 2 * n}); err != nil {
			res.Body.Free()
			return nil, err
		}
	}
	m, err := res.rangeResponse()
	return []*pb.RangeResponse{m}, err
}
