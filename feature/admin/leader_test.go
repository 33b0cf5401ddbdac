package admin

import (
	"context"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// led is a fake cluster whose leader can transfer leadership to the members with IDs up to 3.
type led struct {
	*cluster
	leader uint64
}

func (l *led) SequencerMember() uint64 { return l.leader }

func (l *led) MoveSequencer(_ context.Context, to uint64) error {
	if to > 3 {
		return rpctypes.ErrGRPCBadLeaderTransferee
	}
	l.leader = to
	return nil
}

func TestMoveLeaderWorksThroughAnyMember(t *testing.T) {
	c, o := newCluster(t, 3)
	l := &led{cluster: c, leader: self}
	o.placement = l
	require.NoError(t, o.MoveLeader(t.Context(), 2))
	require.EqualValues(t, 2, l.leader)
	require.NoError(t, o.MoveLeader(t.Context(), 2), "it leads already")
	require.Equal(t, codes.Unavailable, status.Code(o.MoveLeader(t.Context(), 3)), "nobody reaches the leader")

	// Another member is the leader, so the request is forwarded to it.
	reach := func(server kvdpb.LoadsServer) {
		pipe, leader := bufconn.Listen(1<<16), grpc.NewServer()
		kvdpb.RegisterLoadsServer(leader, server)
		go leader.Serve(pipe)
		t.Cleanup(leader.Stop)
		conn, err := grpc.NewClient("passthrough:///leader", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return pipe.DialContext(ctx) }))
		require.NoError(t, err)
		t.Cleanup(func() { conn.Close() })
		o.cfg.Conn = func(uint64) (*grpc.ClientConn, error) { return conn, nil }
	}
	reach(o.balancer)
	err := o.MoveLeader(t.Context(), 4)
	require.Equal(t, codes.FailedPrecondition, status.Code(err))
	require.ErrorContains(t, err, "cannot become the leader")
	require.NoError(t, o.MoveLeader(t.Context(), 3))
	require.EqualValues(t, 3, l.leader)
	l.leader = 0
	require.ErrorContains(t, o.MoveLeader(t.Context(), 1), "no leader is known")
}
