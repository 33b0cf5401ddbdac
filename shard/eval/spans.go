package eval

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"slices"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Touch is a span that a request reads or may write.
type Touch struct {
	Span  keyspace.Span
	Write bool
}

// Spans returns the spans that any branch of a request may touch, in no particular order. They are
// used for latches and routing. A range at an old revision needs no latch, but is listed as a read
// because it must be routed. The result is empty unless req is a Range, Put, DeleteRange or Txn
// request.
func Spans(req any) []Touch {
	switch r := req.(type) {
	case *pb.RangeRequest:
		return []Touch{{Span: keyspace.UserSpan(r.Key, r.RangeEnd)}}
	case *pb.PutRequest:
		return []Touch{{Span: keyspace.UserSpan(r.Key, nil), Write: true}}
	case *pb.DeleteRangeRequest:
		return []Touch{{Span: keyspace.UserSpan(r.Key, r.RangeEnd), Write: true}}
	case *pb.TxnRequest:
		return appendTxn(slices.Grow([]Touch(nil), len(r.Compare)+len(r.Success)+len(r.Failure)), r)
	}
	return nil
}

func appendTxn(touches []Touch, r *pb.TxnRequest) []Touch {
	for _, c := range r.Compare {
		touches = append(touches, Touch{Span: keyspace.UserSpan(c.Key, c.RangeEnd)})
	}
	for _, ops := range [][]*pb.RequestOp{r.Success, r.Failure} {
		for _, op := range ops {
			switch o := op.Request.(type) {
			case *pb.RequestOp_RequestRange:
				touches = append(touches, Touch{Span: keyspace.UserSpan(o.RequestRange.Key, o.RequestRange.RangeEnd)})
			case *pb.RequestOp_RequestPut:
				touches = append(touches, Spans(o.RequestPut)...)
			case *pb.RequestOp_RequestDeleteRange:
				touches = append(touches, Spans(o.RequestDeleteRange)...)
			case *pb.RequestOp_RequestTxn:
				touches = appendTxn(touches, o.RequestTxn)
			}
		}
	}
	return touches
}
