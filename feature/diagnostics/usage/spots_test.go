package usage

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestKeyWithOnePercentOfTrafficIsNotMergedIntoAKeyRange(t *testing.T) {
	for _, at := range []int{0, 5000, 9999} {
		spots := make([]spot, 10000)
		for i := range spots {
			key := fmt.Sprintf("k%04d", i)
			spots[i] = spot{first: key, last: key, reads: 1}
		}
		spots[at].reads = 100
		hot := spots[at]
		for _, limit := range []int{maxPresent, maxSpots, 36} {
			spots = condense(spots, limit)
			require.LessOrEqual(t, len(spots), limit)
			require.Contains(t, spots, hot)
			require.True(t, slices.IsSortedFunc(spots, byKey))
		}
		sum := 0.0
		for _, s := range spots {
			sum += s.weight()
		}
		require.EqualValues(t, 10099, sum)
	}
}
