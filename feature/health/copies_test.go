package health

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/transfer"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func statusWithCopies(tenant *kvdpb.Tenant) (*kvdpb.StatusResponse, []*kvdpb.ReplicaCopy) {
	now := time.Now()
	h := &Health{c: Cluster{SplitGroup: func(group uint64) (uint32, uint64) { return uint32(group / 100), group % 100 }}}
	copies := h.describeCopies([]transfer.Progress{
		{Group: 2, Sender: 1, Done: 10, Total: 100, BytesPerSecond: 20, Attempts: 1, Advanced: now},
		{Group: 503, Sender: 1, Total: 100, Attempts: 9, Advanced: now.Add(-4 * time.Minute), Waiting: "/data is full"},
	}, &clusterstate.View{}, tenant, now)
	return &kvdpb.StatusResponse{Tenant: tenant.GetName(), Members: []*kvdpb.MemberStatus{
		{Name: "down"}, {Name: "m2", Report: &kvdpb.MemberReport{Copies: copies}},
	}}, copies
}

func TestStalledCopyIsAProblemWithoutAShardOperation(t *testing.T) {
	status, copies := statusWithCopies(nil)
	require.Len(t, copies, 2)
	require.EqualValues(t, 5, copies[1].LeftSeconds)
	problems := stalledCopies(status)
	require.Len(t, problems, 1)
	require.Equal(t, "the copy of shard 3 of tenant 5 to m2 has made no progress for 4 minutes (attempt 9): /data is full", problems[0].What)
}

func TestTenantSeesOnlyItsOwnCopiesAndNoHostPaths(t *testing.T) {
	status, copies := statusWithCopies(&kvdpb.Tenant{Name: "a", Number: 5})
	require.Len(t, copies, 1)
	hideHostDetails(status)
	status.Problems = stalledCopies(status)
	require.Contains(t, status.Problems[0].What, "the copy of shard 3 to m2")
	require.NotContains(t, status.String(), "/data")
}

func TestCopyMetricsCountRetriesWithoutProgressAsIdleTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var copies transfer.Tracker
		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(copyMetrics(&copies)...)
		values := func() map[string]float64 {
			families, err := registry.Gather()
			require.NoError(t, err)
			all := map[string]float64{}
			for _, f := range families {
				all[f.GetName()] = f.Metric[0].GetGauge().GetValue() + f.Metric[0].GetCounter().GetValue()
			}
			return all
		}
		for range 3 {
			copies.Begin(2, 1, 1, 1)
			copies.Advance(2, 10, 100)
			<-time.After(time.Minute)
			copies.End(2, errors.New("connection reset"))
		}
		require.Subset(t, values(), map[string]float64{
			"kvd_replica_copies": 1, "kvd_replica_copy_done_bytes": 10, "kvd_replica_copy_size_bytes": 100,
			"kvd_replica_copy_idle_seconds": 180, "kvd_replica_copy_retries_total": 2,
		})
		copies.Begin(2, 1, 1, 1)
		copies.End(2, nil)
		require.Subset(t, values(), map[string]float64{"kvd_replica_copies": 0, "kvd_replica_copy_idle_seconds": 0})
	})
}
