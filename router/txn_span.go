package router

import (
	"bytes"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// txnSpan is the smallest span of user keys that covers all keys that a transaction may touch.
// Computing it does not allocate, which keeps the common single-key transaction cheap.
type txnSpan struct {
	start []byte
	// end is the end of the span. It is exclusive, unless endIsKey is set. If endless is set, the
	// span extends to the end of the key space.
	end               []byte
	endIsKey, endless bool
	// any is set if the transaction touches at least one key. writes is set if it may write a key.
	any, writes bool
}

// txn extends the span by the keys that a transaction and its nested transactions may touch.
func (h *txnSpan) txn(r *pb.TxnRequest) {
	for _, c := range r.Compare {
		h.add(c.Key, c.RangeEnd)
	}
	for _, ops := range [2][]*pb.RequestOp{r.Success, r.Failure} {
		for _, op := range ops {
			switch o := op.Request.(type) {
			case *pb.RequestOp_RequestRange:
				h.add(o.RequestRange.Key, o.RequestRange.RangeEnd)
			case *pb.RequestOp_RequestPut:
				h.writes = true
				h.add(o.RequestPut.Key, nil)
			case *pb.RequestOp_RequestDeleteRange:
				h.writes = true
				h.add(o.RequestDeleteRange.Key, o.RequestDeleteRange.RangeEnd)
			case *pb.RequestOp_RequestTxn:
				h.txn(o.RequestTxn)
			}
		}
	}
}

// add extends the span to cover an etcd-style key range. An empty range still has to be evaluated
// by some shard, so it is treated as its start key.
func (h *txnSpan) add(key, rangeEnd []byte) {
	if !h.any || bytes.Compare(key, h.start) < 0 {
		h.start = key
	}
	end, endIsKey, endless := rangeEnd, false, false
	switch {
	case len(rangeEnd) == 1 && rangeEnd[0] == 0:
		endless = true
	case bytes.Compare(rangeEnd, key) <= 0:
		end, endIsKey = key, true
	}
	switch {
	case h.endless:
	case !h.any, endless, h.below(end, endIsKey):
		h.end, h.endIsKey, h.endless = end, endIsKey, endless
	}
	h.any = true
}

// below reports whether the span ends before another range does. The parameter "end" is the end of
// that range. It is inclusive if isKey is true, and otherwise exclusive.
func (h *txnSpan) below(end []byte, isKey bool) bool {
	c := bytes.Compare(h.end, end)
	if c == 0 {
		// An inclusive end comes after an exclusive end at the same key.
		return !h.endIsKey && isKey
	}
	return c < 0
}

// span returns the span as encoded keys. It uses buf, which it may grow.
func (h *txnSpan) span(buf []byte) (keyspace.Span, []byte) {
	buf = keyspace.AppendUser(buf[:0], h.start)
	n := len(buf)
	if h.endless {
		buf = append(buf, keyspace.UserEnd()...)
	} else {
		buf = keyspace.AppendUser(buf, h.end)
		if h.endIsKey {
			buf = append(buf, 0)
		}
	}
	return keyspace.Span{Start: buf[:n:n], End: buf[n:]}, buf
}
