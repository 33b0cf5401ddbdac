package admin

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/scheduler/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Rates need two reports that are at least a second apart, with no restart of the member in
// between.
func TestRequestRatesAreComputedFromTwoLoadReports(t *testing.T) {
	start := time.Now()
	report := func(at time.Duration, incarnation uint64, cpu, writes int64) timedReport {
		return timedReport{at: start.Add(at), report: &kvdpb.LoadReport{Incarnation: incarnation, Host: &kvdpb.HostLoad{CpuLimit: 4, CpuMicros: cpu},
			Shards: []*kvdpb.ShardLoad{{Shard: 2, Writes: writes, Reads: 3 * writes}}}}
	}
	for _, c := range []struct {
		name        string
		before, now timedReport
		cpu, writes float64
	}{
		{"two seconds", report(0, 1, 1e6, 100), report(2*time.Second, 1, 5e6, 700), 0.5, 300},
		{"the first report", timedReport{}, report(2*time.Second, 1, 5e6, 700), -1, 0},
		{"after a restart", report(0, 1, 1e6, 100), report(2*time.Second, 2, 5e6, 700), -1, 0},
		{"too close", report(0, 1, 1e6, 100), report(time.Second/2, 1, 5e6, 700), -1, 0},
		{"a new replica restarts the count", report(0, 1, 1e6, 100), report(2*time.Second, 1, 5e6, 7), 0.5, 0},
	} {
		require.InDelta(t, c.cpu, utilization(c.before, c.now).CPU, 1e-9, c.name)
		rates := ratesOf(c.before, c.now)[2]
		require.InDelta(t, c.writes, rates.writes, 1e-9, c.name)
		require.InDelta(t, 3*c.writes, rates.reads, 1e-9, c.name)
	}
	limited := report(2*time.Second, 1, 2e6, 0)
	limited.report.Host.CpuLimit = 0.5
	require.InDelta(t, 1, utilization(report(0, 1, 1e6, 0), limited).CPU, 1e-9, "a container with half a CPU")
}

func TestMembersThatDoNotReportCountAsDown(t *testing.T) {
	_, o := newCluster(t, 3, "m")
	seen := o.Balancer().MeasureLoad(t.Context(), false).Observation
	require.Len(t, seen.Shards, 2)
	for _, m := range seen.Members {
		require.False(t, m.Alive, "member %d did not answer", m.ID)
	}
	require.Error(t, o.Balancer().SplitAt(t.Context(), 2, [][]byte{{0xff}}), "no user's key")
}

func TestOperatorTakesOverAnAutomaticBoundary(t *testing.T) {
	c, o := newCluster(t, 3, "m")
	c.do(&kvdpb.MarkSplit{Shard: 3, Automatic: true})
	require.True(t, o.Balancer().MeasureLoad(t.Context(), false).Observation.Shards[1].SplitAutomatically)
	_, _, err := o.Split(t.Context(), []byte("m"))
	require.Error(t, err)
	require.False(t, c.Map().ByID(3).SplitAutomatically)
}

func TestMemberUtilizationIsComputedFromHostCounters(t *testing.T) {
	start := time.Now()
	report := func(seconds int64) timedReport {
		return timedReport{start.Add(time.Duration(seconds) * time.Second), &kvdpb.LoadReport{ClientRequests: 100 * seconds, RouteQueries: seconds,
			Host: &kvdpb.HostLoad{CpuMicros: 1e6 * seconds, CpuLimit: 2, MachineCpus: 8, MachineBusyTicks: 200 * seconds,
				MachineTicks: 800 * seconds, DiskDelayMicros: 750_000 * seconds, OtherTenants: 0.1, Yields: true}}}
	}
	require.Equal(t, balance.Member{CPU: 0.5, CPUs: 2, MachineCPU: 0.25, MachineCPUs: 8, Disk: 0.75, Requests: 100, DirectClients: true,
		OtherTenants: 0.1, Yields: true}, utilization(report(10), report(14)))
}

func TestWaitingTimesCountOnlyIfAllMembersReportThem(t *testing.T) {
	start := time.Now()
	report := func(seconds, waits int64) timedReport {
		return timedReport{start.Add(time.Duration(seconds) * time.Second), &kvdpb.LoadReport{
			Host:   &kvdpb.HostLoad{CpuMicros: 1e5 * seconds, CpuLimit: 1, CpuWaitMicros: 2e6 * seconds * waits, DiskDelayMicros: 1e6 * seconds},
			Shards: []*kvdpb.ShardLoad{{Shard: 7, WaitMicros: 750_000 * seconds * waits}}}}
	}
	require.Equal(t, 0.75, ratesOf(report(10, 1), report(14, 1))[7].wait)
	members := []balance.Member{utilization(report(10, 1), report(14, 1))}
	dropPartialCPUWaits(members, map[uint64]timedReport{1: report(14, 1), 2: report(14, 1)})
	require.Equal(t, 2.0, members[0].CPUWait)
	dropPartialCPUWaits(members, map[uint64]timedReport{1: report(14, 1), 2: report(14, 0)})
	require.Equal(t, utilization(report(10, 0), report(14, 0)), members[0])
}

func TestOnlyManyReadsKeepTheBalancerRunning(t *testing.T) {
	var m readMeter
	now := time.Now()
	require.False(t, m.busy(now, 5000), "these reads may be old")
	require.False(t, m.busy(now.Add(2*time.Second), 5100))
	require.True(t, m.busy(now.Add(4*time.Second), 6000))
	require.False(t, m.busy(now.Add(4*time.Second), 6001))
}
