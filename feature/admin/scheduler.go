package admin

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// callLeader sends one request to the leader, which may be this member, or 0 if it is unknown.
func callLeader[Req, Resp any](ctx context.Context, o *Operations, leader uint64, req Req, local func(context.Context, Req) (Resp, error),
	remote func(kvdpb.LoadsClient, context.Context, Req, ...grpc.CallOption) (Resp, error)) (resp Resp, err error) {
	switch leader {
	case 0:
		return resp, status.Error(codes.Unavailable, "kvd: no leader is known")
	case o.cfg.Member:
		return local(ctx, req)
	}
	conn, err := o.cfg.Conn(leader)
	if err != nil {
		return resp, status.Errorf(codes.Unavailable, "kvd: cannot reach the leader %s: %v", o.Name(leader), err)
	}
	return remote(kvdpb.NewLoadsClient(conn), ctx, req)
}

// requestLeader sends a request to the leader's scheduler. It repeats the request while there is no
// leader, and whenever the leader changes before it has responded.
func requestLeader[Req, Resp any](ctx context.Context, o *Operations, req Req, local func(context.Context, Req) (Resp, error),
	remote func(kvdpb.LoadsClient, context.Context, Req, ...grpc.CallOption) (Resp, error)) (resp Resp, err error) {
	for {
		leader := o.placement.SequencerMember()
		term, cancel := o.whileLeader(ctx, leader)
		resp, err = callLeader(term, o, leader, req, local, remote)
		cancel()
		if code := status.Code(err); code != codes.Unavailable && code != codes.Canceled {
			return resp, err
		}
		if !timeutil.Sleep(ctx, pollInterval) {
			return resp, status.FromContextError(ctx.Err()).Err()
		}
	}
}

// whileLeader returns a context that ends when a member is no longer the leader.
func (o *Operations) whileLeader(ctx context.Context, leader uint64) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		for changed := o.placement.Changed(); o.placement.SequencerMember() == leader; changed = o.placement.Changed() {
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	}()
	return ctx, cancel
}

// ListOperations returns the running and waiting operations of the leader's scheduler.
func (o *Operations) ListOperations(ctx context.Context) (*kvdpb.ListOperationsResponse, error) {
	return requestLeader(ctx, o, &kvdpb.ListOperationsRequest{}, o.balancer.ListOperations, kvdpb.LoadsClient.ListOperations)
}

// ListOperations implements kvdpb.LoadsServer.
func (b *Balancer) ListOperations(ctx context.Context, _ *kvdpb.ListOperationsRequest) (*kvdpb.ListOperationsResponse, error) {
	return b.o.placement.ListOperations(ctx)
}

// SubmitMerge implements kvdpb.LoadsServer.
func (b *Balancer) SubmitMerge(ctx context.Context, req *kvdpb.SubmitMergeRequest) (*kvdpb.SubmitMergeResponse, error) {
	attempt, err := b.o.placement.SubmitMerge(ctx, req.Left, req.Right)
	return &kvdpb.SubmitMergeResponse{Attempt: attempt}, err
}

// WithdrawMerge implements kvdpb.LoadsServer.
func (b *Balancer) WithdrawMerge(ctx context.Context, req *kvdpb.WithdrawMergeRequest) (*kvdpb.WithdrawMergeResponse, error) {
	left, right, err := b.o.placement.WithdrawMerge(ctx, req.Shard)
	return &kvdpb.WithdrawMergeResponse{Left: left, Right: right}, err
}

// Pass implements kvdpb.LoadsServer.
func (b *Balancer) Pass(ctx context.Context, _ *kvdpb.RebalanceRequest) (*kvdpb.RebalanceResponse, error) {
	if !b.o.placement.Serving() {
		return nil, status.Error(codes.Aborted, "kvd: this member is not the sequencer")
	}
	return &kvdpb.RebalanceResponse{Decisions: b.o.placement.ScheduleNow(ctx, b)}, nil
}

// Rebalance implements ShardOperations.
func (o *Operations) Rebalance(ctx context.Context) ([]string, error) {
	for {
		resp, err := callLeader(ctx, o, o.placement.SequencerMember(), &kvdpb.RebalanceRequest{}, o.balancer.Pass, kvdpb.LoadsClient.Pass)
		if code := status.Code(err); code != codes.Aborted && code != codes.Unavailable {
			return resp.GetDecisions(), err
		}
		if !timeutil.Sleep(ctx, pollInterval) {
			return nil, status.Error(codes.Aborted, status.Convert(err).Message())
		}
	}
}

// MoveLeader implements ShardOperations. It forwards the request to the leader, because only the
// leader can transfer leadership.
func (o *Operations) MoveLeader(ctx context.Context, to uint64) error {
	leader := o.placement.SequencerMember()
	if leader != 0 && leader == to {
		return nil
	}
	_, err := callLeader(ctx, o, leader, &kvdpb.MoveLeaderRequest{MemberId: to}, o.balancer.MoveLeader, kvdpb.LoadsClient.MoveLeader)
	return err
}

// MoveLeader implements kvdpb.LoadsServer.
func (b *Balancer) MoveLeader(ctx context.Context, req *kvdpb.MoveLeaderRequest) (*kvdpb.MoveLeaderResponse, error) {
	err := b.o.placement.MoveSequencer(ctx, req.MemberId)
	switch {
	case err == nil:
		return &kvdpb.MoveLeaderResponse{}, nil
	case errors.Is(err, rpctypes.ErrGRPCNotLeader):
		return nil, status.Error(codes.Aborted, "kvd: another member has become the leader in the meantime")
	case errors.Is(err, rpctypes.ErrGRPCBadLeaderTransferee):
		return nil, status.Errorf(codes.FailedPrecondition, "kvd: %s cannot become the leader: it is not a voting member",
			b.o.Name(req.MemberId))
	}
	if _, told := status.FromError(err); told {
		return nil, err
	}
	if ctx.Err() != nil {
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	return nil, status.Errorf(codes.Aborted, "kvd: %v", err)
}
