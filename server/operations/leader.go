package operations

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// MoveLeader implements api.Operations. It forwards the request to the leader, because only the
// leader can transfer leadership.
func (o *Operations) MoveLeader(ctx context.Context, to uint64) error {
	leader := o.placement.SequencerMember()
	switch {
	case leader == 0:
		return status.Error(codes.Unavailable, "kvd: no leader is known")
	case leader == to:
		return nil
	case leader == o.cfg.Member:
		_, err := o.balancer.MoveLeader(ctx, &kvdpb.MoveLeaderRequest{MemberId: to})
		return err
	}
	conn, err := o.conn(leader)
	if err != nil {
		return status.Errorf(codes.Unavailable, "kvd: cannot reach the leader %s: %v", o.Name(leader), err)
	}
	_, err = kvdpb.NewLoadsClient(conn).MoveLeader(ctx, &kvdpb.MoveLeaderRequest{MemberId: to})
	if status.Code(err) == codes.Unimplemented {
		return status.Errorf(codes.FailedPrecondition,
			"kvd: the leader %s runs an older version: use kvctl move-leader, which contacts the leader directly", o.Name(leader))
	}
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
