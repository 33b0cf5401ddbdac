package eval

import (
	"bytes"
	"cmp"
	"context"
	"math"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Range evaluates a range at revision rev of r, or at the newest revision if rev is zero. The
// caller must validate the request's revision, pass it as rev, and set the revision in the header.
func Range(ctx context.Context, r Reader, req *pb.RangeRequest, rev int64) (*pb.RangeResponse, error) {
	return RangeTo(ctx, r, req, rev, nil)
}

// Sink takes the keys of a range in the order of the response. It must not retain or modify them.
type Sink interface{ Add(*mvccpb.KeyValue) }

// Streams reports whether a request scans keys and returns them in the order of the scan.
func Streams(req *pb.RangeRequest) bool {
	return len(req.RangeEnd) > 0 && !req.CountOnly && req.SortTarget == pb.RangeRequest_KEY
}

// RangeTo is like Range. If sink is not nil, it gets the keys instead of the response, which saves
// copying them. [Streams] must then be true for the request.
func RangeTo(ctx context.Context, r Reader, req *pb.RangeRequest, rev int64, sink Sink) (*pb.RangeResponse, error) {
	reading := memlimit.Read(ctx)
	return readRange(ctx, r, req, rev, &reading, sink)
}

// readRange implements [RangeTo]. The argument reading counts the scanned keys and values against
// the request's memory budget.
func readRange(ctx context.Context, r Reader, req *pb.RangeRequest, rev int64, reading *memlimit.Reading, sink Sink) (*pb.RangeResponse, error) {
	resp := &pb.RangeResponse{Header: &pb.ResponseHeader{}}
	if len(req.RangeEnd) == 0 && !req.CountOnly {
		kv, err := r.Get(keyspace.User(req.Key), rev)
		if err != nil || kv == nil {
			return resp, err
		}
		resp.Count = 1
		if Matches(req, kv) {
			if req.KeysOnly {
				kv.Value = nil
			}
			resp.Kvs = []*mvccpb.KeyValue{userKV(kv)}
		}
		return resp, nil
	}
	span := keyspace.UserSpan(req.Key, req.RangeEnd)
	if req.CountOnly {
		n, err := r.Count(ctx, span, rev)
		resp.Count = n
		return resp, err
	}
	o := mvcc.RangeOptions{
		Rev:      rev,
		Limit:    scanLimit(req),
		KeysOnly: req.KeysOnly && req.SortTarget != pb.RangeRequest_VALUE,
		Desc:     keyOrder(req) == pb.RangeRequest_DESCEND,
		Borrow:   sink != nil,
	}
	total, matched, refused := int64(0), int64(0), error(nil)
	err := r.Range(ctx, span, o, func(kv *mvccpb.KeyValue) bool {
		total++
		if !Matches(req, kv) {
			refused = reading.Skip(len(kv.Key), len(kv.Value))
			return refused == nil
		}
		matched++
		switch {
		case sink == nil:
			resp.Kvs = prune(req, append(resp.Kvs, userKV(kv)))
		case req.Limit > 0 && matched > req.Limit:
			resp.More = true
		default:
			sink.Add(userKV(kv))
		}
		refused = reading.Add(len(kv.Key), len(kv.Value))
		return refused == nil
	})
	if err == nil {
		err = refused
	}
	if err != nil {
		reading.GiveUp()
		return nil, err
	}
	if o.Limit > 0 && total >= o.Limit {
		if total, err = r.Count(ctx, span, rev); err != nil {
			return nil, err
		}
	}
	resp.Count = total
	Arrange(req, resp)
	return resp, nil
}

// prune drops the keys that can no longer be within the request's limit, once they are the
// majority, so that the whole range is never sorted. One more key stays, and lets Arrange set More.
func prune(req *pb.RangeRequest, kvs []*mvccpb.KeyValue) []*mvccpb.KeyValue {
	if req.Limit <= 0 || int64(len(kvs))/2 <= req.Limit {
		return kvs
	}
	if order := valueOrder(req); order != nil {
		slices.SortStableFunc(kvs, order)
	}
	return kvs[:req.Limit+1]
}

// scanLimit returns how many keys a scan must read: the limit plus one, to detect whether there are
// more. It returns zero (all keys) if the limit applies only after filtering or sorting.
func scanLimit(req *pb.RangeRequest) int64 {
	if req.Limit <= 0 || req.Limit == math.MaxInt64 || req.SortTarget != pb.RangeRequest_KEY || HasRevisionFilters(req) {
		return 0
	}
	return req.Limit + 1
}

// keyOrder returns the scan direction, which follows the request if it sorts by key.
func keyOrder(req *pb.RangeRequest) pb.RangeRequest_SortOrder {
	if req.SortTarget != pb.RangeRequest_KEY {
		return pb.RangeRequest_ASCEND
	}
	return req.SortOrder
}

// HasRevisionFilters reports whether the request filters by revisions.
func HasRevisionFilters(req *pb.RangeRequest) bool {
	return req.MinModRevision != 0 || req.MaxModRevision != 0 || req.MinCreateRevision != 0 || req.MaxCreateRevision != 0
}

// Matches reports whether a value passes the request's revision filters.
func Matches(req *pb.RangeRequest, kv *mvccpb.KeyValue) bool {
	return (req.MaxModRevision == 0 || kv.ModRevision <= req.MaxModRevision) &&
		(req.MinModRevision == 0 || kv.ModRevision >= req.MinModRevision) &&
		(req.MaxCreateRevision == 0 || kv.CreateRevision <= req.MaxCreateRevision) &&
		(req.MinCreateRevision == 0 || kv.CreateRevision >= req.MinCreateRevision)
}

// Arrange sorts the filtered KeyValues as requested, applies the limit, and removes values that
// were fetched only for sorting. The input must be sorted by key, in the requested direction if the
// request sorts by key.
func Arrange(req *pb.RangeRequest, resp *pb.RangeResponse) {
	if order := valueOrder(req); order != nil {
		slices.SortStableFunc(resp.Kvs, order)
	}
	if req.Limit > 0 && int64(len(resp.Kvs)) > req.Limit {
		clear(resp.Kvs[req.Limit:])
		resp.Kvs = resp.Kvs[:req.Limit]
		resp.More = true
	}
	if req.KeysOnly {
		for _, kv := range resp.Kvs {
			kv.Value = nil
		}
	}
}

// valueOrder returns the comparison function for the sort target, or nil for key order.
func valueOrder(req *pb.RangeRequest) func(a, b *mvccpb.KeyValue) int {
	var order func(a, b *mvccpb.KeyValue) int
	switch req.SortTarget {
	case pb.RangeRequest_VERSION:
		order = func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.Version, b.Version) }
	case pb.RangeRequest_CREATE:
		order = func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) }
	case pb.RangeRequest_MOD:
		order = func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.ModRevision, b.ModRevision) }
	case pb.RangeRequest_VALUE:
		order = func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Value, b.Value) }
	default:
		return nil
	}
	if req.SortOrder == pb.RangeRequest_DESCEND {
		return func(a, b *mvccpb.KeyValue) int { return order(b, a) }
	}
	return order
}

// txnRange evaluates a range inside a transaction: at the newest revision it
// sees the transaction's own writes.
func (ev *evaluation) txnRange(req *pb.RangeRequest) (*pb.RangeResponse, error) {
	var r Reader = ev.Reader
	if req.Revision == 0 && len(ev.res.Effects) > 0 {
		r = overlay{ev}
	}
	scan := memlimit.Read(ev.context())
	resp, err := readRange(ev.context(), r, req, req.Revision, &scan, nil)
	// Release the memory that the scan reserved. The loop below charges the transaction only for
	// the keys that remain after sorting and applying the limit.
	scan.GiveUp()
	if err != nil {
		return nil, err
	}
	for _, kv := range resp.Kvs {
		if err := ev.keep(kv); err != nil {
			return nil, err
		}
	}
	resp.Header = ev.res.header()
	return resp, nil
}

// overlay is a Reader that shows a transaction's effects on top of the state before it.
type overlay struct{ ev *evaluation }

func (o overlay) Head(key []byte) (mvcc.Head, error) {
	e := o.ev.effectOn(key)
	switch {
	case e == nil:
		return o.ev.Head(key)
	case e.Tombstone:
		return mvcc.Head{}, nil
	}
	return mvcc.Head{Create: e.Create, Version: e.Version, Lease: e.Lease, Exists: true}, nil
}

func (o overlay) Get(key []byte, _ int64) (*mvccpb.KeyValue, error) { return o.ev.previous(key) }

func (o overlay) Range(ctx context.Context, span keyspace.Span, opts mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	order := bytes.Compare
	if opts.Desc {
		order = func(a, b []byte) int { return bytes.Compare(b, a) }
	}
	var own []*mvcc.Effect
	o.ev.ascend(span, func(k keyEffects) bool {
		own = append(own, &o.ev.res.Effects[k.last])
		return true
	})
	parts := o.ev.outsideBulks(span)
	if opts.Desc {
		slices.Reverse(own)
		slices.Reverse(parts)
	}
	left := opts.Limit
	// emit passes a value to the caller and reports whether to continue.
	emit := func(kv *mvccpb.KeyValue) bool {
		if !fn(kv) {
			return false
		}
		left--
		return left != 0
	}
	emitOwn := func(e *mvcc.Effect) bool {
		return e.Tombstone || emit(o.ev.ownValue(e, opts.KeysOnly))
	}
	stopped := false
	below := opts
	// Each of the transaction's own changes may hide one key that the underlying reader returns, so
	// raise that reader's limit by the number of changes.
	if below.Limit > 0 {
		below.Limit += int64(len(own))
	}
	merge := func(kv *mvccpb.KeyValue) bool {
		for len(own) > 0 && order(own[0].Key, kv.Key) <= 0 {
			e := own[0]
			own = own[1:]
			same := bytes.Equal(e.Key, kv.Key)
			if !emitOwn(e) {
				stopped = true
				return false
			}
			if same {
				return true
			}
		}
		if !emit(kv) {
			stopped = true
			return false
		}
		return true
	}
	for _, part := range parts {
		if err := o.ev.Reader.Range(ctx, part, below, merge); err != nil || stopped {
			return err
		}
	}
	for _, e := range own {
		if !emitOwn(e) {
			break
		}
	}
	return nil
}

func (o overlay) Count(ctx context.Context, span keyspace.Span, _ int64) (int64, error) {
	total := int64(0)
	for _, part := range o.ev.outsideBulks(span) {
		n, err := o.ev.Reader.Count(ctx, part, 0)
		if err != nil {
			return 0, err
		}
		total += n
	}
	o.ev.ascend(span, func(k keyEffects) bool {
		total += k.live
		return true
	})
	return total, nil
}
