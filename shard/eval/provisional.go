package eval

import (
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc"
)

// firstProvisional is above every revision that a sequencer can assign.
const firstProvisional = math.MaxInt64 - 1<<32

// ProvisionalRevision returns a placeholder for the revision of the i-th write of a commit. Like
// real revisions, the placeholders ascend and are above all applied revisions.
func ProvisionalRevision(i int) int64 { return firstProvisional + int64(i) }

// RevisionBound returns the highest revision that the transaction's compares and filters refer to.
// They treat all higher revisions alike. So once the cluster has reached that revision, the
// transaction gives the same result with placeholders as with real revisions.
func RevisionBound(txn *pb.TxnRequest) (bound int64) {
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
			if r := op.GetRequestRange(); r != nil {
				bound = max(bound, r.MaxModRevision, r.MaxCreateRevision, max(r.MinModRevision, r.MinCreateRevision, 0)-1)
			}
			bound = max(bound, RevisionBound(op.GetRequestTxn()))
		}
	}
	return bound
}

// AssignedRevisions describes the consecutive revisions of a commit, and replaces their
// placeholders.
type AssignedRevisions struct {
	First int64
	Count int
}

func (a AssignedRevisions) resolve(revision *int64) {
	if *revision >= firstProvisional && *revision < ProvisionalRevision(a.Count) {
		*revision = a.First + (*revision - firstProvisional)
	}
}

// ResolveEffects replaces the placeholders in effects.
func (a AssignedRevisions) ResolveEffects(effects []mvcc.Effect) {
	for i := range effects {
		e := &effects[i]
		a.resolve(&e.Create)
		if e.Ended != nil {
			a.resolve(&e.Ended.Create)
		}
	}
}

// ResolveResponse replaces the placeholders in a response.
func (a AssignedRevisions) ResolveResponse(r *Result) {
	a.resolveKeys(r.Put.GetPrevKv())
	a.resolveKeys(r.Delete.GetPrevKvs()...)
	a.resolveTxn(r.Txn)
}

func (a AssignedRevisions) resolveTxn(txn *pb.TxnResponse) {
	for _, op := range txn.GetResponses() {
		a.resolveKeys(op.GetResponsePut().GetPrevKv())
		a.resolveKeys(op.GetResponseDeleteRange().GetPrevKvs()...)
		a.resolveKeys(op.GetResponseRange().GetKvs()...)
		a.resolveTxn(op.GetResponseTxn())
	}
}

func (a AssignedRevisions) resolveKeys(kvs ...*mvccpb.KeyValue) {
	for _, kv := range kvs {
		if kv != nil {
			a.resolve(&kv.CreateRevision)
			a.resolve(&kv.ModRevision)
		}
	}
}
