package ownership

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHorizonAdmitsOnlyNewestEpochOnceItHasAnswered(t *testing.T) {
	var h Horizon
	require.False(t, h.Admits(0))
	h.Heard(2)
	require.False(t, h.Admits(2))
	h.Answered(2)
	h.Heard(2)
	require.True(t, h.Admits(2))
	h.Heard(3)
	h.Answered(2)
	require.False(t, h.Admits(2))
	require.False(t, h.Admits(3))
}
