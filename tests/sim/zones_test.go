package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// TestSchedulerSpreadsReplicasOverZonesAndSurvivesZoneLoss starts with replicas that ignore zones,
// and checks that the scheduler spreads them. It then stops a whole zone and starts it again.
func TestSchedulerSpreadsReplicasOverZonesAndSurvivesZoneLoss(t *testing.T) {
	w, err := New(Config{Seed: seed, Members: 12, Zones: 3, Shards: 200, Sample: time.Second, Bandwidth: 100 * mib,
		Settings: &kvdpb.ClusterSettings{}, Load: func(time.Duration) Load { return Load{Bytes: 200 * mib} }})
	require.NoError(t, err)
	crowded := func() (shards int) {
		v := w.currentView()
		for _, d := range v.Map.Live() {
			shards += min(v.Crowding(d), 1)
		}
		return shards
	}
	settled := func(until time.Duration) {
		w.Run(until)
		require.Zero(t, crowded())
		require.Less(t, w.counts.LastDecision, until-5*time.Minute, "the cluster does not come to rest")
	}
	require.Greater(t, crowded(), 100)
	settled(15 * time.Minute)
	require.Less(t, w.counts.Moves, 300, "replicas are carried about")

	zone := []uint64{1, 4, 7, 10}
	w.Kill(zone...)
	w.Run(16 * time.Minute)
	require.Zero(t, w.samples[len(w.samples)-1].Headless, "every shard has a majority without a zone")
	w.Run(time.Hour)
	require.Equal(t, 200, crowded(), "the replicas of the lost zone were rebuilt in the others")

	w.Restart(zone...)
	require.NoError(t, w.Join(2))
	settled(90 * time.Minute)
}
