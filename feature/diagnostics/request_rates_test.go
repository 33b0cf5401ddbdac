package diagnostics

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The members' rates add up, each computed over the time that the member was running. Latency
// quantiles cover the requests of all members.
func TestRequestRatesAndLatenciesAreCombinedAcrossMembers(t *testing.T) {
	pace := func(seconds, writes, failed float64, byLimit map[int64]float64) usage.Pace {
		var p usage.Pace
		step := &kvdpb.PaceStep{Seconds: seconds, Writes: writes, Failed: failed}
		for limit, n := range byLimit {
			step.LimitsMicros, step.Requests = append(step.LimitsMicros, limit), append(step.Requests, n)
		}
		p.Add(step, 1)
		return p
	}
	long := []usage.Pace{{}, pace(60, 60, 0, map[int64]float64{200: 600}), pace(60, 0, 0, nil)}
	// This member started during the second interval. Its sampled write count exceeds its request
	// count.
	young := []usage.Pace{{}, pace(10, 999, 5, map[int64]float64{200: 80, 102400: 20}), pace(60, 0, 0, nil)}
	all := timeSeries(3, long, young)
	require.Equal(t, []float32{-1, 20, 0}, all.Requests)
	require.Equal(t, []float32{0, 11, 0}, all.Writes)
	require.Equal(t, []float32{0, 0.5, 0}, all.Failed)
	require.InDelta(t, 150, all.MedianMicros[1], 10)
	require.Greater(t, all.P99Micros[1], float32(51_200), "20 of 700 are slow")
	require.Zero(t, all.P99Micros[2])
	require.Equal(t, []float32{-1, 10, 0}, timeSeries(3, long).Requests)
}
