package host

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestHangingSnapshotStopsCountingTowardTheConcurrencyLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var slots SnapshotSlots
		began := time.Now()
		acquire := func() func() {
			release, err := slots.Acquire(t.Context())
			require.NoError(t, err)
			return release
		}
		acquire()()
		hanging := acquire()
		acquire()
		require.Zero(t, time.Since(began))
		last := acquire()
		require.Equal(t, snapshotLease, time.Since(began))
		synctest.Wait()
		hanging()
		require.Len(t, slots.bases, 1, "an expired slot is not released twice")
		last()
	})
}
