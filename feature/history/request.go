package history

import (
	"context"
	"errors"
	"iter"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Request describes an undo.
type Request struct {
	// Prefix limits the undo to keys with this prefix. Empty means all keys.
	Prefix []byte
	// Key, if set, replaces Prefix. Together with RangeEnd, it selects keys as in etcd's requests.
	Key, RangeEnd []byte
	// To is the revision to restore, and Until the last revision that is undone.
	To, Until int64
	// Past, if not nil, supplies the state to restore when the cluster no longer has revision To.
	// It yields at least the selected keys, in key order.
	Past func(context.Context) iter.Seq2[*mvccpb.KeyValue, error]
	// DeletedOnly restores only deleted keys, and Kubernetes objects that are being deleted.
	DeletedOnly bool
	// WithoutLease restores keys whose lease has expired, without a lease, instead of skipping
	// them.
	WithoutLease bool
	// WithLeased also changes keys that are attached to a live lease, instead of skipping them.
	WithLeased bool
	// Namespace, if set, limits the undo to this Kubernetes namespace and its objects.
	Namespace string
	// WrittenByUndo limits the undo to the keys whose last change up to Until was made by an
	// earlier undo.
	WrittenByUndo bool
	// Reverses replaces WrittenByUndo in a cluster that does not record writers. If it is not 0,
	// the undo is limited to the keys that an earlier undo to revision Reverses has restored. To is
	// then the revision before that undo's first write, and DeletedOnly describes that undo.
	Reverses int64
	// EtcdLimits keeps each transaction within etcd's default limits.
	EtcdLimits bool
	// oneKey and hasRange report which fields the API's request had. The plan echoes them.
	oneKey, hasRange bool
}

// RequestOf converts a request of the API.
func RequestOf(r *kvdpb.UndoRequest) Request {
	req := Request{
		Prefix: r.GetPrefix(), Key: r.GetKey(), To: r.GetTo(), Until: r.GetUntil(), Namespace: r.GetNamespace(),
		DeletedOnly: r.GetDeletedOnly(), WithoutLease: r.GetWithoutLease(), WithLeased: r.GetWithLeased(), WrittenByUndo: r.GetWrittenByUndo(),
		oneKey: len(r.GetKey()) > 0, hasRange: len(r.GetRangeStart()) > 0,
	}
	if req.hasRange {
		req.Key, req.RangeEnd = r.RangeStart, r.RangeEnd
	}
	return req
}

// Range returns the selected keys in the form of etcd's requests.
func (r *Request) Range() (key, end []byte) {
	switch {
	case len(r.Key) > 0:
		return r.Key, r.RangeEnd
	case len(r.Prefix) == 0:
		return []byte{0}, []byte{0}
	}
	return r.Prefix, []byte(clientv3.GetPrefixRangeEnd(string(r.Prefix)))
}

// Store is the undo's interface to the cluster.
type Store interface {
	// Read iterates in key order over the keys of a range (see Request.Range), as of a revision. It
	// stops after an error.
	Read(ctx context.Context, key, end []byte, revision int64) iter.Seq2[*mvccpb.KeyValue, error]
	// Txn executes a transaction. It returns etcd's errors.
	Txn(ctx context.Context, req *pb.TxnRequest) (*pb.TxnResponse, error)
	// Leases returns the IDs of all live leases.
	Leases(ctx context.Context) (map[int64]struct{}, error)
	// LastVersion returns the newest version of a key up to a revision, or up to now for 0. It
	// returns nil if the key has none.
	LastVersion(ctx context.Context, key []byte, revision int64) (*kvdpb.HistoryVersion, error)
}

// ErrRevisions means that To and Until do not form a valid revision range.
var ErrRevisions = errors.New("the revisions to undo end before they begin")

// begin validates the request and returns the current revision, which is the default for Until.
func (r *Request) begin(ctx context.Context, store Store) (newest int64, err error) {
	resp, err := store.Txn(ctx, &pb.TxnRequest{})
	if err != nil {
		return 0, err
	}
	newest = resp.Header.Revision
	if r.Until == 0 {
		r.Until = newest
	}
	own := r.Past == nil
	switch {
	case own && r.To > newest || r.Until > newest:
		return 0, rpctypes.ErrGRPCFutureRev
	case own && (r.To <= 0 || r.To > r.Until), r.Reverses < 0 || r.Reverses > max(r.To, 0):
		return 0, ErrRevisions
	}
	return newest, nil
}
