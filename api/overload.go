package api

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/admission/check"
	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/pressure"
)

// revocationCost is about how many requests to shards it takes to revoke a lease with a key.
const revocationCost = 8

// shedders detect overloads. Revocations wait in a queue of their own, so they can time out while
// all other writes are prompt. Only rejecting grants relieves that queue.
type shedders struct{ writes, revocations *admission.Shedder }

func newShedders(timeout time.Duration, log *zap.Logger) shedders {
	create := func(name string, minBacklog int64) *admission.Shedder {
		return admission.NewShedder(admission.ShedderConfig{
			MinBacklog: minBacklog, Timeout: timeout, Short: pressure.Short, Logger: log.With(zap.String("backlog", name)),
		})
	}
	return shedders{create("writes", streamWorkers), create("lease revocations", streamWorkers/revocationCost)}
}

func (s shedders) rejects(ctx context.Context, method string) bool {
	switch method {
	case pb.KV_Put_FullMethodName, pb.KV_Txn_FullMethodName:
		return s.writes.Rejects(ctx, false)
	case pb.Lease_LeaseGrant_FullMethodName:
		return s.revocations.Rejects(ctx, false) || s.writes.Rejects(ctx, true)
	case v3lockpb.Lock_Lock_FullMethodName:
		return s.writes.Rejects(ctx, true)
	}
	return false
}

// shed rejects a call during an overload, before gRPC starts a goroutine for it. The request is not
// decoded yet, so every transaction counts as new work, even if it only reads or deletes.
func (s *Server) shed(ctx context.Context, method string) error {
	if !s.rejects(ctx, method) {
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
func (s *kvServer) beginWrite(m proto.Message) admission.ShedderWrite {
	switch m := m.(type) {
	case *pb.RangeRequest:
		return admission.ShedderWrite{}
	case *pb.TxnRequest:
		if check.ReadOnly(m) {
			return admission.ShedderWrite{}
		}
	}
	return s.writes.Begin()
}
