package api

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/api/check"
	"github.com/kvd-io/kvd/internal/admission/overload"
	"github.com/kvd-io/kvd/internal/net/clientport"
)

// shed rejects a call during an overload, before gRPC starts a goroutine for it. The request is not
// decoded yet, so every transaction counts as new work, even if it only reads or deletes.
func (s *Server) shed(ctx context.Context, method string) error {
	writes := method == pb.KV_Put_FullMethodName || method == pb.KV_Txn_FullMethodName
	needsMore := method == pb.Lease_LeaseGrant_FullMethodName || method == v3lockpb.Lock_Lock_FullMethodName
	if !writes && !needsMore || !s.writes.Rejects(ctx, needsMore) {
		return nil
	}
	if stats := s.stats.all[method]; stats != nil {
		stats.started()
		stats.handled(rpctypes.ErrGRPCRequestTooManyRequests, 0)
	}
	// Reading and rejecting calls one by one would take the CPU from the accepted ones.
	if c := connOf(ctx); c != nil {
		clientport.BatchNextRead(c.Conn)
	}
	return rpctypes.ErrGRPCRequestTooManyRequests
}

// beginWrite counts a request toward the member's backlog, unless it only reads.
func (s *kvServer) beginWrite(m proto.Message) overload.Write {
	switch m := m.(type) {
	case *pb.RangeRequest:
		return overload.Write{}
	case *pb.TxnRequest:
		if check.ReadOnly(m) {
			return overload.Write{}
		}
	}
	return s.writes.Begin()
}
