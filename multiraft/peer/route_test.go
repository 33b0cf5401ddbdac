package peer

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// endless serves streams that send one message and then stay open. It reports the end of each.
type endless struct {
	whoami
	ended chan struct{}
}

func (e endless) Watch(_ *grpc_health_v1.HealthCheckRequest, s grpc.ServerStreamingServer[grpc_health_v1.HealthCheckResponse]) error {
	err := s.Send(&grpc_health_v1.HealthCheckResponse{})
	<-s.Context().Done()
	e.ended <- struct{}{}
	return err
}

// keptPair returns two meshes, of which the first keeps its connections to the second.
func keptPair(t *testing.T) (a, b *Mesh, service endless) {
	n := newTestNet(t)
	a, b, service = n.member(1, nil), n.member(2, nil), endless{ended: make(chan struct{}, 1)}
	b.Handle(ChannelRaft, ignore)
	b.Handle(ChannelRequest, ignore)
	grpc_health_v1.RegisterHealthServer(b.Registrar(), service)
	require.NoError(t, b.Start())
	a.Keep(2)
	eventually(t, "no connection is missing", func() bool { return len(a.Missing(testContext(t))) == 0 })
	return a, b, service
}

func TestKeptConnectionsWorkWhileNewOnesFail(t *testing.T) {
	a, b, _ := keptPair(t)
	require.NoError(t, b.cfg.Listeners[0].Close())
	require.NoError(t, a.Send(2, ChannelRaft, nil))
	require.NoError(t, a.Send(2, ChannelRequest, nil))
	require.Equal(t, "1 true", callerSeenBy(t, a, 2))

	a.remote(2).out[ChannelRaft].breakConn(errors.New("cut"))
	eventually(t, "the connection is missing", func() bool { return a.Missing(testContext(t))[2] != nil })
	require.Equal(t, "1 true", callerSeenBy(t, a, 2), "the other channel still has the route")
}

func TestGRPCStreamsEndWithTheLastChannel(t *testing.T) {
	a, b, service := keptPair(t)
	cc, err := a.Conn(2)
	require.NoError(t, err)
	ctx := testContext(t)
	stream, err := grpc_health_v1.NewHealthClient(cc).Watch(ctx, &grpc_health_v1.HealthCheckRequest{})
	require.NoError(t, err)
	_, err = stream.Recv()
	require.NoError(t, err)

	require.NoError(t, b.cfg.Listeners[0].Close())
	for _, o := range a.remote(2).out {
		o.breakConn(errors.New("cut"))
	}
	_, err = stream.Recv()
	require.Equal(t, codes.Unavailable, status.Code(err))
	<-service.ended
	require.NoError(t, ctx.Err())
}
