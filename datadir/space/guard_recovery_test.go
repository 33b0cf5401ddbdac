package space

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// The operator compacts and disarms the quota alarm through another member, while this member has
// not yet deleted the compacted data. This member must not raise the alarm again.
func TestQuotaAlarmIsNotRaisedAgainWhileStoreShrinks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{free: 500, size: 200}
		g := w.guard(100, 0)
		g.check()
		require.Len(t, w.causes(), 1)
		w.alarms = nil
		require.NoError(t, g.Grow(t.Context(), 1), "a write arrives before the next check")
		for ; w.size > 100; w.size -= 5 {
			timeutil.Sleep(t.Context(), time.Second)
			g.check()
			require.Empty(t, w.causes(), "the store is still shrinking at %d bytes", w.size)
		}
	})
}
