package mvcc

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBackgroundWorkSleepsLongerWhenCPUIsContended(t *testing.T) {
	const step = 10 * time.Millisecond
	now := time.Unix(1000, 0)
	var w throttle
	w.begin(now)
	require.Equal(t, maxSleepFactor*step+time.Millisecond, w.rest(now, step), "before anything is known")

	for range 20 {
		w.rested(timerTolerance)
	}
	require.Less(t, w.rest(now, step), step/2, "processors are free")
	require.GreaterOrEqual(t, w.rest(now, 0), time.Millisecond)

	w.rested(timerTolerance + 1)
	require.Equal(t, maxSleepFactor*step+time.Millisecond, w.rest(now, step), "somebody waits")
	require.Equal(t, maxSleep, w.rest(now, time.Minute))

	require.Equal(t, maxSleepFactor*step/2+time.Millisecond, w.rest(now.Add(longWork), step), "the backlog is long")
	require.GreaterOrEqual(t, w.rest(now.Add(24*time.Hour), step), time.Duration(minSleepFactor*float64(step)))
}
