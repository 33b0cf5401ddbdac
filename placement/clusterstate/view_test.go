package clusterstate

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A view knows the previous compaction revision if this process saw both compactions. It does not
// know the compaction revisions before that.
func TestViewRemembersPreviousCompactionRevision(t *testing.T) {
	s := NewState()
	at := func(old *View, compacted int64) *View {
		s.compactRevision = compacted
		return s.View(old, 1)
	}
	first := at(nil, 4)
	require.Equal(t, int64(4), first.CompactedBefore(4), "not seen")
	require.Equal(t, int64(4), first.CompactedBefore(7), "the view is behind")
	second := at(first, 7)
	require.Equal(t, int64(4), second.CompactedBefore(7))
	require.Equal(t, int64(4), at(second, 7).CompactedBefore(7))
	third := at(second, 9)
	require.Equal(t, int64(7), third.CompactedBefore(9))
	require.Equal(t, int64(7), third.CompactedBefore(7), "an older one is not remembered")
}
