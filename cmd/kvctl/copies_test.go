package main

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

type slowMove struct{ clitest.StatusServer }

func (*slowMove) Move(context.Context, *kvdpb.ShardMoveRequest) (*kvdpb.ShardMoveResponse, error) {
	return nil, status.FromContextError(context.DeadlineExceeded).Err()
}

type slowRemoval struct {
	fakeCluster
	deadlines chan time.Time
}

func (r *slowRemoval) MemberRemove(ctx context.Context, _ *etcdserverpb.MemberRemoveRequest) (*etcdserverpb.MemberRemoveResponse, error) {
	deadline, _ := ctx.Deadline()
	r.deadlines <- deadline
	return nil, rpctypes.ErrGRPCTimeout
}

func TestStatusAndTimeoutsShowProgressOfCopies(t *testing.T) {
	const (
		running = "shard 7 from m3 to m1: 250 MB of 1.0 GB, 50 MB/s, 15 s left\n"
		waiting = "shard 7 of tenant a to m1: 0 B, stalled for 4 min, attempt 3, waiting: the copy does not fit\n"
	)
	s := clitest.HealthyStatus()
	s.LeaderMemberId = 0x789
	s.Removals = []*kvdpb.MemberRemoval{{MemberId: 0x789, Name: "cafe", Replicas: 2, Tenants: 1}}
	s.Members[0].Report.Copies = []*kvdpb.ReplicaCopy{
		{Shard: 7, Sender: "m3", DoneBytes: 250e6, TotalBytes: 1e9, BytesPerSecond: 50e6, LeftSeconds: 15, Attempts: 1},
		{Shard: 7, Tenant: "a", Attempts: 3, Stalled: true, IdleSeconds: 240, Waiting: "the copy does not fit"},
	}
	removal := &slowRemoval{deadlines: make(chan time.Time, 2)}
	endpoint := "--endpoints=" + clitest.ServeAlso(t, &slowMove{clitest.StatusServer{Response: s}}, func(s *grpc.Server) {
		etcdserverpb.RegisterClusterServer(s, removal)
	})

	out, _, _ := kvctl(endpoint, "status")
	require.Contains(t, out, "Leader  cafe;")
	require.Contains(t, out, "Doing   removing cafe, which still has 2 shard replicas and 1 tenant\nCopies  "+running+"        "+waiting)

	out, errs, code := kvctl(endpoint, "shard", "move", "7", "cafe", "m1")
	require.Equal(t, cobrautl.ExitBadConnection, code)
	require.Empty(t, out)
	require.Contains(t, errs, running)
	require.NotContains(t, errs, waiting)

	out, errs, code = kvctl(endpoint, "member", "remove", "--if-exists", "cafe")
	require.Equal(t, cobrautl.ExitError, code)
	require.Empty(t, out)
	require.Contains(t, errs, "continues: keep the member running while kvctl member list shows it")
	require.Contains(t, errs, waiting)
	require.Greater(t, time.Until(<-removal.deadlines), 5*time.Minute)

	t.Setenv("ETCDCTL_COMMAND_TIMEOUT", "1m")
	_, errs, _ = kvctl(endpoint, "member", "remove", "m1")
	require.Contains(t, errs, "continues if the cluster has accepted it")
	require.Less(t, time.Until(<-removal.deadlines), 2*time.Minute)
}

func TestUnfinishedRemovalDoesNotAskToKeepADeadMemberRunning(t *testing.T) {
	s := &kvdpb.StatusResponse{
		Members:  []*kvdpb.MemberStatus{{MemberId: 1, Up: true}, {MemberId: 2}},
		Removals: []*kvdpb.MemberRemoval{{MemberId: 1}, {MemberId: 2}},
	}
	require.Contains(t, unfinishedRemoval(s, 1), "keep the member running")
	require.Contains(t, unfinishedRemoval(s, 2), "is down")
	require.NotContains(t, unfinishedRemoval(s, 2), "running")
	destroyed := &kvdpb.StatusResponse{Removals: []*kvdpb.MemberRemoval{{MemberId: 3, Down: true}}}
	require.NotContains(t, unfinishedRemoval(destroyed, 3), "running")
}
