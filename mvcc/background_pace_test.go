package mvcc

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOldBacklogRunsAtFullSpeedDespitePressure(t *testing.T) {
	fresh, old := maintenancePace(0), maintenancePace(time.Hour)
	require.Less(t, fresh.Busy, fresh.Idle/4)
	require.Equal(t, fresh.Idle, old.Busy)
}
