package hotkeys

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPickFindsHotKeys(t *testing.T) {
	counts := slices.Repeat([]Count{{Reads: 1}}, 100)
	require.Empty(t, Pick(counts, 4), "no key stands out")
	require.Empty(t, Pick(nil, 4))

	counts[10], counts[20], counts[30] = Count{Reads: 50}, Count{Reads: 90}, Count{Writes: 2}
	counts[40] = Count{Reads: 500, Range: true}
	require.Equal(t, []int{20, 30, 10}, Pick(counts, 4))
	require.Equal(t, []int{20}, Pick(counts, 1))
	require.Equal(t, []int{0}, Pick([]Count{{Writes: 1}}, 4), "the only key")
}
