package pipeline

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBatchSendIntervalFollowsLatencyOfSmallCommits(t *testing.T) {
	var c pacer
	observe := func(took time.Duration, writes int) {
		for range latencySamples {
			c.observe(took, writes, 100, 1)
		}
	}
	require.Zero(t, c.interval(1), "the latency is unknown")
	observe(300*time.Microsecond, 1)
	require.Zero(t, c.interval(1), "a fast network and disk")
	observe(40*time.Millisecond, 500)
	require.Zero(t, c.interval(1), "large batches wait for the CPU")

	observe(40*time.Millisecond, 1)
	require.Equal(t, 5*time.Millisecond, c.interval(1))
	require.Equal(t, 10*time.Millisecond, c.interval(20), "busy shards share a budget")
	require.Zero(t, c.interval(100))

	c.observe(time.Millisecond, 500, 1<<20, 1)
	require.Zero(t, c.interval(1), "one fast commit ends pacing")
}

func TestBatchesAreNotSpacedOutWhenCommitsAreCPUBound(t *testing.T) {
	intervalAfter := func(took time.Duration, busy int64) time.Duration {
		var c pacer
		for range latencySamples {
			c.observe(took, 200, 60<<10, busy)
		}
		return c.interval(busy)
	}
	require.Equal(t, 10*time.Millisecond, intervalAfter(80*time.Millisecond, 1))
	require.Zero(t, intervalAfter(80*time.Millisecond, 8), "eight shards share the CPUs")
}
