package tenant

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestWrongClockDoesNotPurgeTenants(t *testing.T) {
	const before, after = 999, 1001
	tenants := []*kvdpb.Tenant{{Number: 1}, {Number: 2, State: kvdpb.Tenant_DELETED, PurgeUnix: 1000}}
	s, now := &purger{}, time.Now()
	look := func(elapsed time.Duration, wall int64) []*kvdpb.Tenant {
		now = now.Add(elapsed)
		return s.expired(tenants, now, wall)
	}
	require.Empty(t, look(0, after))
	require.Empty(t, look(purgeGrace-time.Second, after))
	require.Empty(t, look(time.Second, before), "the clock was corrected")
	require.Empty(t, look(time.Second, after), "the grace period starts again")
	require.Equal(t, tenants[1:], look(purgeGrace, after))

	clocks := []*kvdpb.HostFacts{{NowUnix: after}, {NowUnix: before}}
	require.False(t, majorityOfClocksPassed(clocks, 3, 1000))
	require.False(t, majorityOfClocksPassed(clocks[:1], 3, 1000), "silent hosts do not agree")
	require.True(t, majorityOfClocksPassed(append(clocks, clocks[0]), 3, 1000))
}

func TestUnfinishedRestoreOnRemovedHostIsDetected(t *testing.T) {
	bootstrap, err := clusterstate.TenantBootstrap(&kvdpb.Tenant{ClusterId: 100, Founders: 3}, nil)
	require.NoError(t, err)
	hosts := clusterstate.NewState()
	require.Zero(t, hosts.Apply(clusterstate.Command(bootstrap.Init)).Rejection)
	restoring := &kvdpb.Tenant{State: kvdpb.Tenant_RESTORING, Seats: []*kvdpb.Seat{{Host: 101}, {Host: 102}}}
	require.False(t, holdsRemovedHost(hosts.View(nil, 1), restoring))
	hosts.RemoveMember(&kvdpb.RemoveMember{Id: 102})
	require.True(t, holdsRemovedHost(hosts.View(nil, 1), restoring))
	require.False(t, holdsRemovedHost(hosts.View(nil, 1), &kvdpb.Tenant{Seats: restoring.Seats}), "a tenant in service moves instead")
}

func TestStalledTenantMoveOrRestoreIsReportedWithCause(t *testing.T) {
	stays := &kvdpb.SeatStatus{HostName: "m1", Report: &kvdpb.SeatReport{Leader: 1}}
	joins := &kvdpb.SeatStatus{HostName: "m4", State: kvdpb.Seat_JOINING}
	s := &kvdpb.TenantStatus{Tenant: &kvdpb.Tenant{Name: "a", Number: 7}, Seats: []*kvdpb.SeatStatus{stays, joins}}
	problem := func() *kvdpb.Problem { return stalledProblem(s, timeutil.StalledAfter, false) }
	require.Nil(t, stalledProblem(s, timeutil.StalledAfter-1, false))
	require.Nil(t, stalledProblem(s, 10*timeutil.StalledAfter, true), "a long copy that advances is no problem")
	require.Contains(t, problem().What, "m4 does not respond")
	joins.Report = &kvdpb.SeatReport{}
	require.Contains(t, problem().What, "the new member on m4 has not caught up")
	joins.State = kvdpb.Seat_SEATED
	require.Equal(t, "kvctl --tenant a shard list", problem().Command)
	stays.Report.Leader = 0
	require.Contains(t, problem().What, "lost quorum")

	s.Tenant.State = kvdpb.Tenant_RESTORING
	require.Equal(t, "kvctl tenant purge a --number 7", problem().Command)
	joins.Report.Restoring = true
	require.Nil(t, problem(), "a long restore that is still running is no problem")
}

func TestStalledRestoreUploadIsDetected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var u upload
		r, w := io.Pipe()
		defer w.Close()
		go func() { _, _ = io.Copy(io.Discard, u.watch(r)) }()
		synctest.Wait()
		<-time.After(timeutil.StalledAfter)
		require.True(t, u.stalled())
		_, err := w.Write([]byte("more"))
		require.NoError(t, err)
		synctest.Wait()
		require.False(t, u.stalled())
	})
}
