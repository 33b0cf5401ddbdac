package direct

import (
	"bytes"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// maxNesting limits the depth to which nested transactions are inspected.
const maxNesting = 8

// keys is the smallest range that covers all keys of a request. That is enough to tell whether one
// shard holds them, because shards are contiguous.
type keys struct {
	// first and last are the smallest and the largest key that the request names, including the
	// start keys of ranges.
	first, last []byte
	// end is the largest exclusive range end. endless is set if a range has no upper bound.
	end     []byte
	endless bool
}

// keysOf returns the keys of a request. It returns false for a request that need not go to a
// shard's owner, such as a serializable read. It reads the keys of a Range, Put or DeleteRange
// through getter methods, so the request's Go type does not matter.
func keysOf(method string, req any) (k keys, ok bool) {
	switch method {
	case pb.KV_Range_FullMethodName:
		if m, is := req.(interface{ GetSerializable() bool }); is && m.GetSerializable() {
			return k, false
		}
	case pb.KV_Put_FullMethodName, pb.KV_DeleteRange_FullMethodName:
	case pb.KV_Txn_FullMethodName:
		m, is := req.(*pb.TxnRequest)
		return k, is && k.addTxn(m, maxNesting) && k.first != nil
	default:
		return k, false
	}
	m, is := req.(interface{ GetKey() []byte })
	if !is {
		return k, false
	}
	var end []byte
	if m, is := req.(interface{ GetRangeEnd() []byte }); is {
		end = m.GetRangeEnd()
	}
	return k, k.add(m.GetKey(), end)
}

// add adds a key or range in etcd's encoding. It returns false for an empty key or range.
func (k *keys) add(key, end []byte) bool {
	switch {
	case len(key) == 0:
		return false
	case len(end) == 0:
	case len(end) == 1 && end[0] == 0:
		k.endless = true
	case bytes.Compare(key, end) >= 0:
		return false
	case bytes.Compare(end, k.end) > 0:
		k.end = end
	}
	if k.first == nil || bytes.Compare(key, k.first) < 0 {
		k.first = key
	}
	if bytes.Compare(key, k.last) > 0 {
		k.last = key
	}
	return true
}

func (k *keys) addTxn(m *pb.TxnRequest, depth int) bool {
	if depth == 0 {
		return false
	}
	for _, c := range m.GetCompare() {
		if !k.add(c.GetKey(), c.GetRangeEnd()) {
			return false
		}
	}
	for _, ops := range [2][]*pb.RequestOp{m.GetSuccess(), m.GetFailure()} {
		for _, op := range ops {
			ok := false
			switch o := op.GetRequest().(type) {
			case *pb.RequestOp_RequestRange:
				ok = k.add(o.RequestRange.GetKey(), o.RequestRange.GetRangeEnd())
			case *pb.RequestOp_RequestPut:
				ok = k.add(o.RequestPut.GetKey(), nil)
			case *pb.RequestOp_RequestDeleteRange:
				ok = k.add(o.RequestDeleteRange.GetKey(), o.RequestDeleteRange.GetRangeEnd())
			case *pb.RequestOp_RequestTxn:
				ok = k.addTxn(o.RequestTxn, depth-1)
			}
			if !ok {
				return false
			}
		}
	}
	return true
}
