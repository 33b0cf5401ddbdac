package main

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

type noShards struct {
	kvdpb.UnimplementedShardAdminServer
}

func (noShards) List(context.Context, *kvdpb.ShardListRequest) (*kvdpb.ShardListResponse, error) {
	return &kvdpb.ShardListResponse{}, nil
}

// leavingTenant is a fake TenantAdmin service. It reports a tenant member on the removed host for a
// given number of List calls, and no tenants afterwards.
type leavingTenant struct {
	kvdpb.UnimplementedTenantAdminServer
	tenantMember *kvdpb.SeatStatus
	calls        atomic.Int64
}

func (l *leavingTenant) List(context.Context, *kvdpb.TenantListRequest) (*kvdpb.TenantListResponse, error) {
	if l.calls.Add(-1) < 0 {
		return &kvdpb.TenantListResponse{}, nil
	}
	tenantMember := l.tenantMember
	if l.calls.Load() == 0 { // the host misses one report
		tenantMember = &kvdpb.SeatStatus{Host: tenantMember.Host}
	}
	return &kvdpb.TenantListResponse{Tenants: []*kvdpb.TenantStatus{{Seats: []*kvdpb.SeatStatus{tenantMember}}}}, nil
}

func TestMemberRemoveWaitsUntilTenantsHaveMovedOffMember(t *testing.T) {
	remove := func(report *kvdpb.SeatReport, calls int64, timeout string) (note string, callsLeft int64) {
		tenant := &leavingTenant{tenantMember: &kvdpb.SeatStatus{Host: 0xabc, Report: report}}
		tenant.calls.Store(calls)
		endpoint := clitest.ServeAlso(t, noShards{}, func(s *grpc.Server) {
			(&fakeCluster{}).register(s)
			kvdpb.RegisterTenantAdminServer(s, tenant)
		})
		_, note, code := kvctl("--endpoints", endpoint, "--command-timeout", timeout, "member", "remove", "m1")
		require.Zero(t, code, note)
		return note, tenant.calls.Load()
	}
	note, left := remove(&kvdpb.SeatReport{}, 2, "1m")
	require.Empty(t, note)
	require.Negative(t, left, "it waits until the seat has moved")

	note, left = remove(nil, 2, "1m")
	require.Empty(t, note)
	require.Positive(t, left, "it does not wait for a member that is down")

	note, _ = remove(&kvdpb.SeatReport{}, 1000, "2s")
	require.Contains(t, note, "still handing over 0 shard replicas and 1 tenant")
}
