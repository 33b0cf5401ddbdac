package applier

import (
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/auth"
	"go.etcd.io/etcd/server/v3/etcdserver/apply"
	"go.etcd.io/etcd/server/v3/lease"
)

// olderEtcdMayAccept reports whether a request failed only a check that older patch releases lack.
// The directory does not record the patch release, so the request may have been acknowledged.
func olderEtcdMayAccept(r *pb.InternalRaftRequest, err error, users auth.AuthStore, lessor lease.Lessor) bool {
	if r.AuthRoleGrantPermission != nil {
		return errors.Is(err, auth.ErrInvalidAuthMgmt) // an empty or inverted range
	}
	denied := errors.Is(err, auth.ErrPermissionDenied) || errors.Is(err, auth.ErrAuthOldRevision) || errors.Is(err, auth.ErrUserEmpty)
	if r.Txn == nil || !denied {
		return false
	}
	user := &auth.AuthInfo{Username: r.Header.GetUsername(), Revision: r.Header.GetAuthRevision()}
	checked := &pb.TxnRequest{Compare: r.Txn.Compare, Success: alwaysChecked(r.Txn.Success), Failure: alwaysChecked(r.Txn.Failure)}
	return apply.CheckTxnAuth(users, user, lessor, checked) == nil
}

// alwaysChecked returns the part of a transaction's branch that every release checks: no nested
// transactions, and puts without their lease and prev_kv.
func alwaysChecked(ops []*pb.RequestOp) (checked []*pb.RequestOp) {
	for _, op := range ops {
		if put := op.GetRequestPut(); put != nil {
			op = &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: put.Key}}}
		}
		if op.GetRequestTxn() == nil {
			checked = append(checked, op)
		}
	}
	return checked
}
