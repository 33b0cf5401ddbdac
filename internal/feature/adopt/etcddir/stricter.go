package etcddir

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// mayBeStricter reports whether the replay may reject a pending request that the member's etcd has
// accepted, because later patch releases of etcd check more. It must cover every request for which
// package applier returns ErrStricter.
func (d *directory) mayBeStricter() bool {
	authEnabled := d.db.Auth.Enabled
	for _, e := range d.pending {
		var r pb.InternalRaftRequest
		if proto.Unmarshal(e.request, &r) != nil {
			continue // the replay reports it
		}
		switch {
		case r.AuthEnable != nil:
			authEnabled = true
		case r.AuthRoleGrantPermission != nil: // only later releases validate the key range
			return true
		case authEnabled && slices.ContainsFunc(slices.Concat(r.Txn.GetSuccess(), r.Txn.GetFailure()), gainedPermissionCheck):
			return true
		}
	}
	return false
}

// gainedPermissionCheck reports whether later patch releases need more permissions for an operation
// of a transaction: a nested transaction, or a put with a lease or prev_kv.
func gainedPermissionCheck(op *pb.RequestOp) bool {
	return op.GetRequestTxn() != nil || op.GetRequestPut().GetLease() != 0 || op.GetRequestPut().GetPrevKv()
}
