package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const seed = 1

// TestSchedulerPassesTheChecksOfEverySimulatedScenario runs the short version of each scheduler
// scenario, and requires all its measurements to be within their bounds.
func TestSchedulerPassesTheChecksOfEverySimulatedScenario(t *testing.T) {
	for _, s := range Scenarios(seed, false) {
		t.Run(s.Name, func(t *testing.T) {
			t.Parallel()
			r, err := Play(s)
			require.NoError(t, err)
			for _, c := range r.Claims {
				if !c.Holds {
					t.Errorf("%s: %s, %s", c.What, c.Got, c.Bound)
				}
			}
		})
	}
}

// TestSchedulerSimulationIsDeterministicForOneSeed compares every sample of two runs.
func TestSchedulerSimulationIsDeterministicForOneSeed(t *testing.T) {
	play := func(seed uint64) Result {
		r, err := Play(losing(seed, false))
		require.NoError(t, err)
		return r
	}
	first := play(seed)
	require.Equal(t, first.Samples, play(seed).Samples)
	require.NotEqual(t, first.Samples, play(seed+1).Samples)
}

// TestSequencerKeepsLatencyAndRevisionGapsBoundedUnderLoad simulates 50 members that query the
// sequencer. The message rate, the latency and the number of revisions that a crash would skip must
// stay within bounds.
func TestSequencerKeepsLatencyAndRevisionGapsBoundedUnderLoad(t *testing.T) {
	s, err := NewSequencer(seed, 50)
	require.NoError(t, err)
	steps := SequencerSteps(false)
	results, err := s.Run(steps)
	require.NoError(t, err)
	for i, r := range results {
		t.Logf("%+v", r)
		// A crash may skip at most one second's worth of revisions, or 128 in an idle cluster. Half
		// of the requests allocate a revision.
		require.LessOrEqual(t, float64(r.Skipped), max(128, steps[i].Rate/2), "a crash skips no more than a second uses")
		if steps[i].Rate >= 20_000 {
			// Each member sends one message at a time, and a round trip takes half a millisecond,
			// so a member sends fewer than 2,000 messages per second.
			require.Less(t, r.Messages, 2000.0)
			require.Less(t, r.P99, 10*time.Millisecond)
			require.Less(t, r.Windows, 10.0)
		}
	}
	require.LessOrEqual(t, s.Remembered(), 50)
}

// TestSimulationChecksFailOnAnUnhealthyCluster makes sure that the checks can fail. It stops one
// run in the middle of a repair, and takes quorum away from some shards in another.
func TestSimulationChecksFailOnAnUnhealthyCluster(t *testing.T) {
	s := losing(seed, false)
	s.Until = 12 * time.Minute
	r, err := Play(s)
	require.NoError(t, err)
	broken := 0
	for _, c := range r.Claims {
		if !c.Holds {
			broken++
		}
	}
	require.NotZero(t, broken, "a repair that has just begun is neither whole nor settled")

	w, err := New(Config{Seed: seed, Members: 4, Shards: 20, Sample: time.Second, Bandwidth: mib,
		Settings: &kvdpb.ClusterSettings{}, Load: func(time.Duration) Load { return Load{Bytes: mib} }})
	require.NoError(t, err)
	w.Kill(1, 2)
	w.Run(time.Minute)
	require.NotZero(t, w.samples[len(w.samples)-1].Headless, "some shards have lost their majority")
	w.Restart(1, 2)
	w.Run(2 * time.Minute)
	require.Zero(t, w.samples[len(w.samples)-1].Headless)
}

func TestSimulatedShardSizesAndWriteRatesSumToTotalLoad(t *testing.T) {
	w, err := New(Config{Seed: seed, Members: 3, Shards: 7, Skew: 1, Sample: time.Second, Settings: &kvdpb.ClusterSettings{},
		Load: func(time.Duration) Load { return Load{Bytes: 1000, Writes: 10, Share: 0.5, Centre: 0.3, Width: 0.1} }})
	require.NoError(t, err)
	bytes, writes := 0.0, 0.0
	for _, s := range w.shards {
		bytes += s.bytes
		writes += s.writes
	}
	require.InDelta(t, 1000, bytes, 1e-6)
	require.InDelta(t, 10, writes, 1e-9)
	at, ok := divide(0, positions, 0.5, w.writesUpTo)
	require.True(t, ok)
	require.InDelta(t, 0.5, w.writesUpTo(at), 1e-6)
	_, ok = divide(5, 6, 0.5, w.writesUpTo)
	require.False(t, ok)
	require.Equal(t, at, position(encodedKey(at)))
}
