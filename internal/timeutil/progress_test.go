package timeutil

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestStallIsReportedOnlyWhilePendingWorkMakesNoProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Progress
		time.Sleep(time.Hour)
		require.Zero(t, w.Stalled(), "idle is not stuck")
		w.Begin()
		time.Sleep(time.Minute)
		require.Equal(t, time.Minute, w.Stalled())
		w.Begin()
		w.End()
		require.Zero(t, w.Stalled(), "something has moved")
		time.Sleep(time.Second)
		require.Equal(t, time.Second, w.Stalled(), "the first piece still runs")
		w.End()
		time.Sleep(time.Hour)
		require.Zero(t, w.Stalled())
	})
}
