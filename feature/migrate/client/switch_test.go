package client

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// busyPair is a source and its standby. The source gains near revisions with each status request,
// and the standby stays a fixed number of revisions behind.
type busyPair struct {
	pb.UnimplementedKVServer
	kvdpb.UnimplementedStandbyAdminServer
	behind  int64
	reached atomic.Int64
}

func (p *busyPair) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{Header: &pb.ResponseHeader{ClusterId: 1, Revision: p.reached.Load() + p.behind}}, nil
}

func (p *busyPair) Status(context.Context, *kvdpb.StandbyStatusRequest) (*kvdpb.StandbyStatus, error) {
	return &kvdpb.StandbyStatus{Reached: p.reached.Add(near)}, nil
}

func approachWithLag(t *testing.T, behind int64, timeout time.Duration) error {
	server, pair := grpc.NewServer(), &busyPair{behind: behind}
	pb.RegisterKVServer(server, pair)
	kvdpb.RegisterStandbyAdminServer(server, pair)
	c := replicatorOf(t, server)
	c.connected.Store(true)
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	return c.approach(ctx)
}

func TestCutoverProceedsWhileStandbyTrailsBusySource(t *testing.T) {
	t.Parallel()
	require.NoError(t, approachWithLag(t, 3*near, 20*time.Second))
}

func TestCutoverWaitsWhileStandbyIsFarBehind(t *testing.T) {
	t.Parallel()
	polls := int64(nearTime / pollInterval)
	require.ErrorIs(t, approachWithLag(t, 3*polls/2*near, 2*nearTime), context.DeadlineExceeded)
}
