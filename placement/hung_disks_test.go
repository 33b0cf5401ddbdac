package placement

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
)

func TestHungDiskCountsAsDownForTheReportedTime(t *testing.T) {
	state, now := clusterstate.NewState(), time.Now()
	require.Zero(t, state.Apply(clusterstate.Command(oldestInit(t, 5))).Rejection)
	snap := scheduler.Snapshot{View: state.View(nil, 1), Down: map[uint64]time.Duration{3: time.Second}, Hung: map[uint64]bool{}}
	reports := hangs{
		1: {5 * time.Second, now.Add(-20 * time.Second)},
		2: {time.Hour, now.Add(-hangExpiry)},
		3: {time.Hour, now.Add(-hangExpiry)},
	}
	reports.addTo(&snap, now)
	require.Equal(t, map[uint64]time.Duration{1: 5 * time.Second, 3: time.Hour + hangExpiry}, snap.Down)
	require.Equal(t, map[uint64]bool{1: true}, snap.Hung)
}
