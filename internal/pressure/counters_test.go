package pressure

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMachineCPUTimesAreRead(t *testing.T) {
	root := t.TempDir() + "/"
	require.Zero(t, readMachine(root))
	writeFiles(t, root, map[string]string{"proc/stat": "cpu  10 0 5 50 30 0 0 5 7 0\ncpu0 1\ncpu1 1\nintr 5\n"})
	require.Equal(t, Machine{CPUs: 2, Busy: 20, Waiting: 30, All: 100}, readMachine(root))
}

func TestOnlyWritesThatAreSlowerThanUsualCountAsDelayed(t *testing.T) {
	var d DiskDelay
	now := time.Now()
	for range 100 {
		d.Observe(now, 5*ms)
		now = now.Add(5 * ms)
	}
	require.Zero(t, d.Total(), "a slow disk that syncs all the time is not saturated")
	for range 20 {
		d.Observe(now, 50*ms)
		d.Observe(now, 50*ms) // another Raft worker
		now = now.Add(50 * ms)
	}
	require.Equal(t, 20*40*ms, d.Total())

	for end := now.Add(3 * latencyPeriod); now.Before(end); now = now.Add(time.Second) {
		d.Observe(now, 50*ms)
	}
	before := d.Total()
	d.Observe(now, 50*ms)
	require.Equal(t, before, d.Total(), "this is the disk's usual latency now")
}

func TestBusyClustersTakeTurns(t *testing.T) {
	var s Shares
	now, turns := time.Now(), map[uint64]int{}
	for round := range 100 {
		now = now.Add(5 * time.Second)
		for cluster, rate := range []float64{500, 450, 50} {
			others, yields := s.Report(uint64(cluster), rate, now)
			if round > 0 {
				require.InDelta(t, 1-rate/1000, others, 1e-9)
			}
			if !yields {
				turns[uint64(cluster)]++
			}
		}
	}
	require.InDelta(t, 50, turns[0], 10)
	require.InDelta(t, 50, turns[1], 10)
	require.Zero(t, turns[2])
	others, yields := s.Report(2, 50, now.Add(2*rateLasts))
	require.Zero(t, others, "the others have stopped reporting")
	require.False(t, yields)
}

func TestDiskIsCongestedFromALongDelayUntilDelaysAreShort(t *testing.T) {
	const latency = 200 * time.Millisecond
	var d DiskDelay
	now := time.Now()
	congestedAfter := func(period, took time.Duration) bool {
		for end := now.Add(period); now.Before(end); now = now.Add(took) {
			d.Observe(now, took)
		}
		return d.Congested(now)
	}
	const usual = usualJitter * latency
	require.False(t, congestedAfter(time.Minute, latency), "the disk is slow, but not busy")
	require.False(t, congestedAfter(time.Minute, usual+stillCongested))
	require.True(t, congestedAfter(1, usual+congestedFrom))
	require.True(t, congestedAfter(time.Minute, usual+stillCongested))
	require.False(t, congestedAfter(congestedFor, latency))
}
