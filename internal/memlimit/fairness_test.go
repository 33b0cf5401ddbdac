package memlimit

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// listForever starts clients that request responses of the given size until the test ends. It
// returns the number of responses so far.
func listForever(t *testing.T, s *Share, clients int, megas int64) *atomic.Int64 {
	var lists atomic.Int64
	for i := range time.Duration(clients) {
		go func() {
			for timeutil.Sleep(t.Context(), time.Millisecond) {
				a, _ := build(t.Context(), s, megas)
				lists.Add(1)
				timeutil.Sleep(t.Context(), (20+i)*time.Millisecond)
				a.Release()
			}
		}()
	}
	return &lists
}

func requireBuiltWithin(t *testing.T, timeout time.Duration, s *Share, megas int64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	a, err := build(ctx, s, megas)
	require.NoError(t, err)
	a.Release()
}

func TestListThatFitsDoesNotWaitForItsEstimateForever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(192 * mega)
		r.Share().Reserve(12*mega, nil) // a long stream
		time.AfterFunc(6*time.Second, stall(t, r.Share(), 80).Release)
		requireBuiltWithin(t, 7*time.Second, r.Share(), 120)
	})
}

func TestBusyNeighborsDoNotStarveALargerList(t *testing.T) {
	for _, neighbors := range []int{1, 2} {
		synctest.Test(t, func(t *testing.T) {
			r := New(192 * mega)
			s := r.Share()
			for range neighbors {
				listForever(t, r.Share(), 16, 10)
			}
			time.Sleep(time.Second)
			requireBuiltWithin(t, 3*time.Second, s, 146)
		})
	}
}

func TestListThatNeverFitsDoesNotBlockOtherTenants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(192 * mega)
		s := r.Share()
		s.Reserve(12*mega, nil)
		ctx, cancel := context.WithCancel(t.Context())
		go func() { _, _ = build(ctx, r.Share(), 190) }()
		time.Sleep(time.Second)
		require.Zero(t, timeToBuild(t, s, 40))

		cancel()
		time.Sleep(time.Second)
		stall(t, s, 30)
		require.Zero(t, timeToBuild(t, s, 30), "the usual share applies again")
	})
}

func TestTenantsAlternateIfOnlyOneResponseFits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(192 * mega)
		a, b := listForever(t, r.Share(), 6, 120), listForever(t, r.Share(), 6, 120)
		time.Sleep(10 * time.Second)
		require.InEpsilon(t, a.Load(), b.Load(), 0.1)
	})
}

func TestHugeListLeavesItsTenantLimitedMemoryForOtherResponses(t *testing.T) {
	s, _ := tenantAndNeighbor(192)
	stall(t, s, 146)
	admitted := 0
	for s.NewReservation().Take(Size{Kept: 4 * mega}) == nil {
		admitted++
	}
	require.Equal(t, 4, admitted, "a sixteenth of the memory, plus the exempt first megabytes")
}

func tenantAndNeighbor(megas int64) (s, neighbor *Share) {
	r := New(megas * mega)
	return r.Share(), r.Share()
}

func TestWholeQueueStopsWaitingForAnOutdatedEstimate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, neighbor := tenantAndNeighbor(192)
		stall(t, s, 150).Release()
		blocker, _ := neighbor.Reserve(192*mega, nil)
		for range 100 {
			go func() { stall(t, s, 4).Release() }()
		}
		synctest.Wait()
		blocker.Resize(60 * mega)
		time.Sleep(time.Second)
		require.Zero(t, s.Stats().Waiting)
	})
}

func TestStarvingTenantRestrictsItsNeighborsOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, neighbor := tenantAndNeighbor(192)
		s.Reserve(60*mega, nil) // a slow client's list
		go stall(t, neighbor, 150)
		for range 30 {
			time.Sleep(time.Second)
			requireBuiltWithin(t, 2500*time.Millisecond, s, 15)
		}
	})
}

func TestFrozenClientsInTheQueueDoNotBlockHealthyOnes(t *testing.T) {
	for _, frozenMegas := range []int64{8, 36, 72} {
		synctest.Test(t, func(t *testing.T) {
			s, _ := tenantAndNeighbor(192)
			for range 100 {
				go stall(t, s, frozenMegas)
				synctest.Wait()
			}
			time.Sleep(5 * time.Second)
			if frozenMegas > 192/minorDivisor {
				require.Zero(t, timeToBuild(t, s, 4), "a smaller list has its own allowance")
			}
			requireBuiltWithin(t, stallTimeout, s, frozenMegas)
			requireBuiltWithin(t, minStallTimeout+time.Second, s, frozenMegas)
		})
	}
}

// freeze starts clients that never read their responses, and waits until they count as stalled.
func freeze(t *testing.T, s *Share, clients int, megas int64) {
	for range clients {
		go stall(t, s, megas)
		synctest.Wait()
	}
	time.Sleep(blockedAfter + time.Second)
}

func TestListAsLargeAsTheFrozenOnesDoesNotWaitForTheirTimeout(t *testing.T) {
	for _, clients := range []int{2, 12, 100} {
		for _, megas := range []int64{8, 36, 48, 60} {
			synctest.Test(t, func(t *testing.T) {
				s, _ := tenantAndNeighbor(192)
				freeze(t, s, clients, megas)
				for range 3 {
					requireBuiltWithin(t, 2*evictInterval, s, megas)
				}
				require.Zero(t, s.Stats().Aborted)
			})
		}
	}
}

func TestClientsThatKeepFreezingBorrowOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, neighbor := tenantAndNeighbor(192)
		for range 8 {
			freeze(t, s, 3, 36)
		}
		require.EqualValues(t, 3*36*mega, s.Stats().Bytes)
		require.Zero(t, timeToBuild(t, neighbor, 80))
		require.Zero(t, s.Stats().Aborted)
	})
}

func TestWaitingNeighborAbortsOnlyAStalledBorrower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, neighbor := tenantAndNeighbor(192)
		freeze(t, s, 3, 36)
		const readsFor = unfairSendTimeout + 2*time.Second
		borrower := stall(t, s, 34)
		for at := time.Second; at <= readsFor; at += time.Second {
			time.AfterFunc(at, borrower.Progress)
		}
		require.Equal(t, readsFor+minStallTimeout, timeToBuild(t, neighbor, 95))
		require.Equal(t, Stats{Bytes: 2 * 36 * mega, Waiting: 1, Aborted: 1}, s.Stats())
	})
}
