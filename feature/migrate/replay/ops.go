package replay

import (
	"fmt"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// eventOps converts events to operations, in order. rename, if not nil, maps the keys.
func eventOps(events []*mvccpb.Event, rename func([]byte) []byte) []*etcdserverpb.RequestOp {
	ops := make([]*etcdserverpb.RequestOp, len(events))
	for i, event := range events {
		key := event.Kv.Key
		if rename != nil {
			key = rename(key)
		}
		if event.Type == mvccpb.Event_DELETE {
			ops[i] = deleteOp(key)
		} else {
			ops[i] = putOp(key, event.Kv.Value, event.Kv.Lease)
		}
	}
	return ops
}

// putOp returns a transaction operation that puts a key.
func putOp(key, value []byte, lease int64) *etcdserverpb.RequestOp {
	return &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestPut{
		RequestPut: &etcdserverpb.PutRequest{Key: key, Value: value, Lease: lease},
	}}
}

// deleteOp returns a transaction operation that deletes one key.
func deleteOp(key []byte) *etcdserverpb.RequestOp { return deleteRangeOp(key, nil) }

func deleteRangeOp(key, end []byte) *etcdserverpb.RequestOp {
	return &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestDeleteRange{
		RequestDeleteRange: &etcdserverpb.DeleteRangeRequest{Key: key, RangeEnd: end},
	}}
}

func txnOp(txn *etcdserverpb.TxnRequest) *etcdserverpb.RequestOp {
	return &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestTxn{RequestTxn: txn}}
}

// lastEvents returns the last event of each key.
func lastEvents(events []*mvccpb.Event) map[string]*mvccpb.Event {
	last := make(map[string]*mvccpb.Event, len(events))
	for _, e := range events {
		last[string(e.Kv.Key)] = e
	}
	return last
}

// nestOps groups operations into nested transactions with the same effect and order. The parameter
// "budget" is the server's --max-txn-ops, which the result stays within. The parameter "width"
// limits the number of top-level operations in the result, and must not exceed the budget.
func nestOps(ops []*etcdserverpb.RequestOp, width, budget int) ([]*etcdserverpb.RequestOp, error) {
	if len(ops) <= width {
		return ops, nil
	}
	for levels := 2; levels <= budget/2; levels++ {
		each := (budget - width) / (levels - 1)
		if each < 2 {
			break
		}
		capacity := width
		for range levels - 1 {
			capacity *= each
		}
		if capacity >= len(ops) {
			return nest(ops, width, each), nil
		}
	}
	if width > 2 {
		return nestOps(ops, width/2, budget)
	}
	return nil, fmt.Errorf("%d operations do not fit into one transaction: the server allows %d", len(ops), budget)
}

// nest builds a tree of nested transactions. The parameter "width" limits the number of top-level
// operations. The parameter "each" limits the number of operations in every nested transaction.
func nest(ops []*etcdserverpb.RequestOp, width, each int) []*etcdserverpb.RequestOp {
	if len(ops) <= width {
		return ops
	}
	// Fill the subtrees completely, so that the tree is no deeper than necessary.
	size := each
	for size*width < len(ops) {
		size *= each
	}
	var out []*etcdserverpb.RequestOp
	for at := 0; at < len(ops); at += size {
		out = append(out, txnOp(&etcdserverpb.TxnRequest{Success: nest(ops[at:min(at+size, len(ops))], each, each)}))
	}
	return out
}
