package operations

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// askLeader sends a request to the leader's scheduler. It repeats the request while there is no
// leader, and whenever the leader changes before it has responded.
func askLeader[Req, Resp any](ctx context.Context, o *Operations, req Req, local func(context.Context, Req) (Resp, error),
	remote func(kvdpb.LoadsClient, context.Context, Req, ...grpc.CallOption) (Resp, error)) (resp Resp, err error) {
	for {
		leader := o.placement.SequencerMember()
		term, cancel := o.whileLeader(ctx, leader)
		switch leader {
		case 0:
			err = status.Error(codes.Unavailable, "kvd: no leader is known")
		case o.cfg.Member:
			resp, err = local(term, req)
		default:
			if conn, failed := o.conn(leader); failed != nil {
				err = status.Errorf(codes.Unavailable, "kvd: cannot reach the leader %s: %v", o.Name(leader), failed)
			} else {
				resp, err = remote(kvdpb.NewLoadsClient(conn), term, req)
			}
		}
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
	list, err := askLeader(ctx, o, &kvdpb.ListOperationsRequest{}, o.balancer.ListOperations, kvdpb.LoadsClient.ListOperations)
	if status.Code(err) == codes.Unimplemented {
		return nil, status.Error(codes.Unimplemented, "kvd: the leader runs an older version, which cannot list its operations")
	}
	return list, err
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
