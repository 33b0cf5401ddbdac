package replay

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRollbackFencesOnlyAfterAShortRound(t *testing.T) {
	require.True(t, fitsPause(0, 100_000, time.Minute), "an idle cluster")
	require.True(t, fitsPause(6, 5, 200*time.Millisecond), "steady writes")
	require.False(t, fitsPause(12_000, 3_000, 3*time.Second), "a burst")
	require.False(t, fitsPause(275, 1_821, 25*time.Second), "few revisions, which may be large")
}
