package progress

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestStallIsReportedOnlyWhilePendingWorkMakesNoProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Work
		time.Sleep(time.Hour)
		require.Zero(t, w.Stands(), "idle is not stuck")
		w.Begin()
		time.Sleep(time.Minute)
		require.Equal(t, time.Minute, w.Stands())
		w.Begin()
		w.End()
		require.Zero(t, w.Stands(), "something has moved")
		time.Sleep(time.Second)
		require.Equal(t, time.Second, w.Stands(), "the first piece still runs")
		w.End()
		time.Sleep(time.Hour)
		require.Zero(t, w.Stands())
	})
}
