package etcddir

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// mayBeStricter reports whether a pending request is of a kind that etcd's patch releases check
// differently. It must cover every request for which package applier returns ErrStricter.
func (d *directory) mayBeStricter() bool {
	differs := func(op *pb.RequestOp) bool {
		return op.GetRequestTxn() != nil || op.GetRequestPut().GetLease() != 0 || op.GetRequestPut().GetPrevKv()
	}
	checked := d.db.Auth.Enabled
	for _, e := range d.pending {
		var r pb.InternalRaftRequest
		if proto.Unmarshal(e.request, &r) != nil {
			continue // the replay reports it
		}
		checked = checked || r.AuthEnable != nil
		if r.AuthRoleGrantPermission != nil || checked && slices.ContainsFunc(slices.Concat(r.Txn.GetSuccess(), r.Txn.GetFailure()), differs) {
			return true
		}
	}
	return false
}
