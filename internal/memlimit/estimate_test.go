package memlimit

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFixedReservationIgnoresEarlierResponses(t *testing.T) {
	r := New(64 * mega)
	s, neighbor := r.Share(), r.Share()
	stall(t, s, 32).Release()
	blocker, _ := neighbor.Reserve(64*mega, nil)
	a, ok := s.Reserve(4*mega, nil)
	require.False(t, ok)
	blocker.Release()
	a, err := a.Again(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 4*mega, a.held)
}

func TestEstimateLeavesMemoryForTheTenantsWrites(t *testing.T) {
	r := New(64 * mega)
	s, neighbor := r.Share(), r.Share()
	stall(t, s, 32).Release()
	blocker, _ := neighbor.Reserve(64*mega, nil)
	list := s.NewReservation()
	require.ErrorIs(t, list.Take(Size{Kept: 3 * mega}), errFull)
	blocker.Release()
	_, err := list.Again(t.Context())
	require.NoError(t, err)
	write := s.NewReservation()
	write.Urgent = true
	require.NoError(t, write.Take(Size{Kept: 2 * mega}))
}
