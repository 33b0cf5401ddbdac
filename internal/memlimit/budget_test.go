package memlimit

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
)

func fillUp(a *Account, use Use) int64 {
	for a.Charge(64<<10, use) == nil {
		continue
	}
	return a.Bytes()
}

func TestEachTenantGetsAFractionOfFreeMemoryAndAtLeastAMinimum(t *testing.T) {
	pools := NewPools(256 << 20)
	first := &pools.Open().Sessions
	require.InDelta(t, 18<<20, fillUp(first, ForState), 1<<20)
	require.NoError(t, first.Charge(64<<10, ForConnection), "a tenant can connect to revoke its leases")
	require.InDelta(t, 32<<20, fillUp(first, ForCall), 1<<20)
	require.InDelta(t, 24<<20, fillUp(&pools.Open().Sessions, ForCall), 1<<20)
	for range 100 {
		require.GreaterOrEqual(t, fillUp(&pools.Open().Sessions, ForCall), int64(minAccount))
	}
	require.EqualValues(t, 2, first.Rejected())
}

func TestLongLivedStateGetsMemoryEvenIfCallsFillTheBudget(t *testing.T) {
	a := &NewPools(256 << 20).Open().Sessions
	a.MarkCalls(fillUp(a, ForCall))
	require.Less(t, a.Used(), 0.5)
	require.NoError(t, a.Charge(64<<10, ForState))
	require.ErrorIs(t, a.Charge(64<<10, ForCall), ErrExhausted)
}

func TestWaitingConnectionsGetMemoryRoundRobin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(8 * mega).Share()
		blocker := stall(t, s, 9)
		var busy, quiet Flow
		order := make(chan *Flow, 11)
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		head, _ := s.Reserve(mega+1, nil)
		go func() {
			a, _ := head.Again(t.Context())
			a.Release()
		}()
		synctest.Wait()
		for range 100 { // canceled requests cost a flow no turns
			failed, _ := s.Reserve(8*mega, &quiet)
			_, err := failed.Again(canceled)
			require.Error(t, err)
		}
		for _, flow := range append(slices.Repeat([]*Flow{&busy}, 10), &quiet) {
			failed, _ := s.Reserve(8*mega, flow)
			go func() {
				a, _ := failed.Again(t.Context())
				order <- flow
				a.Release()
			}()
			synctest.Wait()
		}
		blocker.Release()
		require.Contains(t, []bool{<-order == &quiet, <-order == &quiet, <-order == &quiet}, true)
		synctest.Wait()
		require.Zero(t, s.Stats())
	})
}

func TestReleasedMemoryReservationCannotGrowAgain(t *testing.T) {
	a := &NewPools(256 << 20).Open().Sessions
	h := a.Hold()
	require.NoError(t, h.Grow(100, ForCall))
	require.ErrorIs(t, h.Grow(1<<30, ForCall), ErrExhausted)
	h.Shrink(30)
	require.EqualValues(t, 70, a.Bytes())
	h.Release()
	h.Set(10)
	require.NoError(t, h.Grow(10, ForCall))
	require.Zero(t, a.Bytes())
}

func TestOnlyClientsThatStopReadingEventsAreDisconnected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewPools(256 << 20).Open()
		var evicted [3]atomic.Bool
		stalled, slow, idle := b.Sender(func() { evicted[0].Store(true) }), b.Sender(func() { evicted[1].Store(true) }),
			b.Sender(func() { evicted[2].Store(true) })
		for _, s := range []*Sender{stalled, slow, idle} {
			s.Begin()
		}
		idle.End()
		for range 10 {
			timeutil.Sleep(t.Context(), time.Second)
			slow.Progress()
			idle.Progress()
			b.EvictStalled()
		}
		synctest.Wait()
		require.Equal(t, []bool{true, false, false}, []bool{evicted[0].Load(), evicted[1].Load(), evicted[2].Load()})
	})
}

func TestMemoryReservationsWaitWhileAResponseExceedsTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(16 << 20).Share()
		a := s.NewReservation()
		a.Resize(32 << 20)
		require.True(t, s.Overdrawn())
		failed, _ := s.Reserve(8<<20, nil)
		soon, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := failed.Again(soon)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		a.Release()
		require.False(t, s.Overdrawn())
		require.Zero(t, s.Stats().Bytes)
		timeutil.Sleep(t.Context(), time.Minute) // the timers end
	})
}
