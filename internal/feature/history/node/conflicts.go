package node

import (
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

const (
	// headsAtATime limits the keys that one transaction reads without their values. valuesAtATime
	// limits the keys that it reads with their values.
	headsAtATime  = 500
	valuesAtATime = 16
)

// unchanged rereads a batch of keys after the transaction that writes them has failed a compare. It
// returns the keys that have not changed since Request.Until, the last revision to undo.
//
// A changed key counts as restored if it already has the desired value. Otherwise it counts as
// skipped. The parameter "lost" is true if an earlier attempt got no response, so that the undo
// itself may have written the desired value.
func (w *writer) unchanged(ctx context.Context, part []*Difference, lost bool) (same []*Difference, err error) {
	heads, _, err := w.present(ctx, part, headsAtATime, true)
	if err != nil {
		return nil, err
	}
	var others []*Difference
	for i, d := range part {
		if d.unchangedSinceUntil(heads[i]) {
			same = append(same, d)
		} else {
			others = append(others, d)
		}
	}
	values, newest, err := w.present(ctx, others, valuesAtATime, false)
	if err != nil {
		return nil, err
	}
	var changed, done []*Difference
	written := int64(0)
	for i, d := range others {
		if !d.isRestored(values[i]) {
			changed = append(changed, d)
			continue
		}
		done = append(done, d)
		written = max(written, values[i].GetModRevision())
	}
	if err := w.leave(changed, leftSince); err != nil {
		return nil, err
	}
	switch {
	case len(done) == 0:
		return same, nil
	case !lost:
		w.alreadyRestored(counted(done))
		return same, nil
	case written > w.begun:
		return same, w.wrote(written, written, counted(done))
	}
	// The earlier attempt, whose response was lost, only deleted keys. A read does not show at
	// which revision a key was deleted. So report all revisions since the undo began as possibly
	// written.
	return same, w.wrote(w.begun+1, newest, counted(done))
}

// present reads the current versions of keys in batches. Missing keys are nil.
func (w *writer) present(ctx context.Context, part []*Difference, atATime int, keysOnly bool) (found []*mvccpb.KeyValue, newest int64, err error) {
	for some := range slices.Chunk(part, atATime) {
		req := &pb.TxnRequest{}
		for _, d := range some {
			get := &pb.RangeRequest{Key: d.Key, KeysOnly: keysOnly}
			req.Success = append(req.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}})
		}
		resp, err := w.store.Txn(ctx, req)
		if err != nil {
			return nil, 0, err
		}
		newest = resp.Header.Revision
		for _, r := range resp.Responses {
			var kv *mvccpb.KeyValue
			if kvs := r.GetResponseRange().GetKvs(); len(kvs) > 0 {
				kv = kvs[0]
			}
			found = append(found, kv)
		}
	}
	return found, newest, nil
}
