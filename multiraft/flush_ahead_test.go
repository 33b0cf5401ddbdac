package multiraft

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAFlushComesOnceAheadOfEachSnapshot(t *testing.T) {
	const every = 1600
	a := flushAhead{every: every}
	var snapshot uint64
	var flushes []uint64
	looks := 0
	for applied := uint64(10); applied <= 5000; applied += 10 {
		if a.due(applied, func() uint64 { looks++; return snapshot }) {
			flushes = append(flushes, applied)
		}
		// At 2000 one is taken for another reason.
		if applied == snapshot+every || applied == 2000 {
			snapshot = applied
		}
	}
	require.Equal(t, []uint64{1500, 3500}, flushes)
	require.Less(t, looks, 10)

	few := flushAhead{every: 100}
	require.False(t, few.due(99, func() uint64 { return 0 }))
}
