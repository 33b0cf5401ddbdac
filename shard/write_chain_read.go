package shard

import (
	"cmp"
	"context"
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
)

// chainReader reads single keys as they will be after the earlier writes of a [writeChain] or
// [txnChain]. Those writes have no revisions yet, so the reader returns placeholders (see
// pipeline.Provisional). It does not implement eval.BulkDeleter, because a bulk delete reads the
// store and would miss those writes.
type chainReader struct {
	// storedKeys reads the keys that the chain has not changed.
	storedKeys
	// written has the latest version of each key that the chain's writes have changed so far. seen
	// counts the writes whose changes are already in written.
	written map[string]chainVersion
	seen    int
	// bytes is the size of the keys and values that have been read.
	bytes int
}

// storedKeys reads single keys from the store, under the latches of a request.
type storedKeys interface {
	Head(key []byte) (mvcc.Head, error)
	Get(key []byte, rev int64) (*mvccpb.KeyValue, error)
	eval.Attacher
}

type chainVersion struct {
	mvcc.Head
	value []byte
}

// maxChainReadBytes limits how much data the requests of one [writeChain] read, because their
// responses stay in memory until the chain has applied.
const maxChainReadBytes = 4 << 20

// advance prepares the reader for the next request of a chain. That request sees the effects of the
// chain's earlier writes. It reads all other keys from the argument stored.
func (r *chainReader) advance(chain []*pipeline.Write, stored storedKeys) {
	r.storedKeys = stored
	if r.written == nil {
		r.written = map[string]chainVersion{}
	}
	for ; r.seen < len(chain); r.seen++ {
		revision := pipeline.Provisional(r.seen)
		for _, e := range chain[r.seen].Txn.Effects {
			var v chainVersion
			if !e.Tombstone {
				v = chainVersion{mvcc.Head{Exists: true, Create: cmp.Or(e.Create, revision), Mod: revision, Version: e.Version, Lease: e.Lease}, e.Value}
			}
			r.written[string(e.Key)] = v
		}
	}
}

func (r *chainReader) Head(key []byte) (mvcc.Head, error) {
	if v, ok := r.written[string(key)]; ok {
		return v.Head, nil
	}
	return r.storedKeys.Head(key)
}

func (r *chainReader) Get(key []byte, _ int64) (kv *mvccpb.KeyValue, err error) {
	if v, ok := r.written[string(key)]; !ok {
		kv, err = r.storedKeys.Get(key, 0)
	} else if v.Exists {
		kv = &mvccpb.KeyValue{Key: key, Value: v.value, CreateRevision: v.Create, ModRevision: v.Mod, Version: v.Version, Lease: v.Lease}
	}
	r.bytes += len(key) + len(kv.GetValue())
	return kv, err
}

// Range implements eval.Reader for the span of a single key.
func (r *chainReader) Range(_ context.Context, span keyspace.Span, o mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	kv, err := r.Get(span.Start, 0)
	if err == nil && kv != nil {
		if o.KeysOnly {
			kv.Value = nil
		}
		fn(kv)
	}
	return err
}

// Count implements eval.Reader for the span of a single key.
func (r *chainReader) Count(_ context.Context, span keyspace.Span, _ int64) (int64, error) {
	head, err := r.Head(span.Start)
	if err != nil || !head.Exists {
		return 0, err
	}
	return 1, nil
}

// revisionBound returns the highest revision that the transaction's compares refer to. The compares
// treat all higher revisions alike. So once the cluster has reached that revision, the transaction
// gives the same result with placeholder revisions (pipeline.Provisional) as with real revisions.
// If a range in the transaction filters by revision, the result is math.MaxInt64.
func revisionBound(txn *pb.TxnRequest) (bound int64) {
	if txn == nil {
		return 0
	}
	for _, c := range txn.Compare {
		revision := max(c.GetModRevision(), c.GetCreateRevision())
		if c.Result == pb.Compare_LESS {
			revision--
		}
		bound = max(bound, revision)
	}
	for _, ops := range [][]*pb.RequestOp{txn.Success, txn.Failure} {
		for _, op := range ops {
			if r := op.GetRequestRange(); r != nil && eval.HasRevisionFilters(r) {
				return math.MaxInt64
			}
			bound = max(bound, revisionBound(op.GetRequestTxn()))
		}
	}
	return bound
}

// resolveResponse replaces the placeholder revisions in a response with the revisions that the
// chain was assigned.
func resolveResponse(chain *pipeline.Write, r *eval.Result) {
	resolveKeys(chain, r.Put.GetPrevKv())
	resolveKeys(chain, r.Delete.GetPrevKvs()...)
	resolveTxn(chain, r.Txn)
}

func resolveTxn(chain *pipeline.Write, txn *pb.TxnResponse) {
	for _, op := range txn.GetResponses() {
		resolveKeys(chain, op.GetResponsePut().GetPrevKv())
		resolveKeys(chain, op.GetResponseDeleteRange().GetPrevKvs()...)
		resolveKeys(chain, op.GetResponseRange().GetKvs()...)
		resolveTxn(chain, op.GetResponseTxn())
	}
}

func resolveKeys(chain *pipeline.Write, kvs ...*mvccpb.KeyValue) {
	for _, kv := range kvs {
		if kv != nil {
			chain.Resolve(&kv.CreateRevision)
			chain.Resolve(&kv.ModRevision)
		}
	}
}
