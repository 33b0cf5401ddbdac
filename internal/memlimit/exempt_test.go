package memlimit

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGrowingListsLeaveMemoryForSmallResponses(t *testing.T) {
	s := New(64 << 20).Share()
	for full := false; !full; {
		list := s.NewReservation()
		for size := 0; size < 2<<20 && !full; size += Step {
			full = list.Take(Size{Kept: Step}) != nil
		}
	}
	require.NoError(t, s.NewReservation().Take(Size{Kept: smallBytes}))
}
