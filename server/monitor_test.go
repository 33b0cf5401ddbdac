package server

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
)

func TestOnlyPersistentPartitionsAreReported(t *testing.T) {
	var set timeutil.DebounceSet[uint64]
	began := time.Now()
	require.Empty(t, lasting(&set, []uint64{2, 3}, began, cutAfter))
	require.Empty(t, lasting(&set, []uint64{2}, began.Add(time.Second), cutAfter))
	require.Equal(t, []uint64{2}, lasting(&set, []uint64{2, 3}, began.Add(cutAfter), cutAfter))
}
