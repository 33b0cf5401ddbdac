package usage

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPickFindsHotKeys(t *testing.T) {
	counts := slices.Repeat([]HotKeyCount{{Reads: 1}}, 100)
	require.Empty(t, PickHotKeys(counts, 4), "no key stands out")
	require.Empty(t, PickHotKeys(nil, 4))

	counts[10], counts[20], counts[30] = HotKeyCount{Reads: 50}, HotKeyCount{Reads: 90}, HotKeyCount{Writes: 2}
	counts[40] = HotKeyCount{Reads: 500, Range: true}
	require.Equal(t, []int{20, 30, 10}, PickHotKeys(counts, 4))
	require.Equal(t, []int{20}, PickHotKeys(counts, 1))
	require.Equal(t, []int{0}, PickHotKeys([]HotKeyCount{{Writes: 1}}, 4), "the only key")
}
