package memlimit

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const mega = 1 << 20

// build builds a response of some megabytes, in as many attempts as it takes.
func build(ctx context.Context, s *Share, megas int64) (a *Reservation, err error) {
	for a = s.NewReservation(); ; {
		for i := int64(0); i < megas && err == nil; i++ {
			err = a.Take(Size{Kept: mega})
		}
		if err == nil {
			_, err = a.Complete(0, false)
			return a, err
		}
		if !a.Lacked(err) {
			a.Release()
			return nil, err
		}
		if a, err = a.Again(ctx); err != nil {
			return nil, err
		}
	}
}

// stall builds a response that its client never reads.
func stall(t *testing.T, s *Share, megas int64) *Reservation {
	a, err := build(t.Context(), s, megas)
	if err == nil {
		a.Sending(nil)
	}
	return a
}

// timeToBuild returns how long a response takes to get its memory.
func timeToBuild(t *testing.T, s *Share, megas int64) time.Duration {
	began := time.Now()
	a, err := build(t.Context(), s, megas)
	require.NoError(t, err)
	a.Release()
	return time.Since(began)
}

func TestResponseMemoryIsBounded(t *testing.T) {
	r := New(16 * mega)
	shares := []*Share{r.Share(), r.Share(), r.Share()}
	var wg sync.WaitGroup
	for i := range int64(64) {
		wg.Go(func() {
			a, err := build(t.Context(), shares[i%3], 1+i%16)
			if err != nil {
				t.Errorf("response of %d MiB: %v", 1+i%16, err)
				return
			}
			r.mu.Lock()
			if r.mu.used > 16*mega {
				t.Errorf("%d bytes used", r.mu.used)
			}
			r.mu.Unlock()
			a.Release()
			a.Release()
		})
	}
	wg.Wait()
	for _, s := range shares {
		require.Zero(t, s.Stats())
	}
}

func TestOversizedResponseIsRejected(t *testing.T) {
	s := New(4 * mega).Share()
	_, err := build(t.Context(), s, 6)
	require.Equal(t, codes.ResourceExhausted, status.Code(err), "%v", err)
	require.ErrorContains(t, err, "too large")
	require.Zero(t, s.Stats())
}

func TestSmallResponsesBypassFullMemoryBudgetUpToALimit(t *testing.T) {
	s := New(8 * mega).Share()
	stall(t, s, 9)
	for range 3 {
		_, err := s.NewReservation().Complete(exemptBytes, false)
		require.NoError(t, err)
	}
	_, err := s.NewReservation().Complete(exemptBytes, false)
	require.ErrorIs(t, err, errFull)
	holds, err := s.NewReservation().Complete(exemptBytes, true)
	require.NoError(t, err, "a write cannot be retried")
	require.True(t, holds)
}

func TestRequestIsRetriedOnlyIfItFailedForLackOfMemory(t *testing.T) {
	s := New(8 * mega).Share()
	stall(t, s, 9)
	a, timeout := s.NewReservation(), errors.New("the outcome is unknown")
	require.ErrorIs(t, a.Take(Size{Kept: 2 * mega}), errFull)
	require.True(t, a.Lacked(errFull))
	require.False(t, a.Lacked(timeout))
	a.Release()
	require.ErrorIs(t, a.Take(Size{Kept: mega}), errRequestEnded)
}

func TestWaitingRequestsGetMemoryInArrivalOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(8 * mega).Share()
		first := stall(t, s, 9)
		ctx, cancel := context.WithCancel(t.Context())
		order := make(chan int, 3)
		for i, ctx := range []context.Context{t.Context(), ctx, t.Context()} {
			go func() {
				a := s.NewReservation()
				assert.ErrorIs(t, a.Take(Size{Kept: 7 * mega}), errFull)
				a, err := a.Again(ctx)
				order <- i
				if err == nil {
					a.Release()
				}
			}()
			synctest.Wait()
		}
		require.Equal(t, 3, s.Stats().Waiting)
		cancel()
		require.Equal(t, 1, <-order)
		first.Release()
		require.Equal(t, 0, <-order)
		require.Equal(t, 2, <-order)
		synctest.Wait()
		require.Zero(t, s.Stats())
	})
}

// A request that went to the back of the queue whenever it had to grow would be evaluated again for
// each doubling of its size.
func TestRequestKeepsItsQueuePositionWhenItNeedsMoreMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(16 * mega).Share()
		blocker, older := stall(t, s, 5), s.NewReservation()
		require.NoError(t, older.Take(Size{Kept: 2 * mega}))
		order := make(chan string, 2)
		queue := func(name string, a *Reservation, more int64) {
			go func() {
				assert.ErrorIs(t, a.Take(Size{Kept: more}), errFull)
				a, _ := a.Again(t.Context())
				order <- name
				a.Release()
			}()
			synctest.Wait()
		}
		queue("younger", s.NewReservation(), 14*mega)
		require.NoError(t, older.Take(Size{Kept: 8 * mega}))
		queue("older", older, 5*mega)
		require.Equal(t, 2, s.Stats().Waiting)
		blocker.Release()
		require.Equal(t, "older", <-order)
		require.Equal(t, "younger", <-order)
	})
}

func TestRetriedRequestReservesSizeOfLastLargeResponse(t *testing.T) {
	s := New(64 * mega).Share()
	stall(t, s, 12).Release()
	blocker, _ := s.Reserve(64*mega, nil)
	a := s.NewReservation()
	require.ErrorIs(t, a.Take(Size{Kept: 3 * mega}), errFull)
	blocker.Release()
	a, err := a.Again(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 12*mega, s.Stats().Bytes)
	a.Release()
}

func TestListWaitsOnlyBrieflyForTheSizeOfAnEarlierResponse(t *testing.T) {
	for neighborHolds, want := range map[int64]int64{0: 24 * mega, 44 * mega: 21 * mega} {
		synctest.Test(t, func(t *testing.T) {
			s, neighbor := tenantAndNeighbor(64)
			stall(t, s, 24).Release()
			blocker, _ := neighbor.Reserve(64*mega, nil)
			a, began := s.NewReservation(), time.Now()
			require.ErrorIs(t, a.Take(Size{Kept: 5 * mega}), errFull)
			blocker.Resize(neighborHolds)
			a, err := a.Again(t.Context())
			require.NoError(t, err)
			require.Equal(t, want, a.held)
			require.Less(t, time.Since(began), time.Second)
		})
	}
}

func TestTenantWithUnreadResponsesLeavesMemoryForOtherTenants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(128 * mega)
		loud, quiet := r.Share(), r.Share()
		for range 20 {
			go stall(t, loud, 30)
			synctest.Wait()
		}
		require.Positive(t, loud.Stats().Waiting)
		require.Zero(t, timeToBuild(t, quiet, 40))
		require.Zero(t, loud.Stats().Aborted)
	})
}

func TestStalledResponsesAreAborted(t *testing.T) {
	for name, c := range map[string]struct {
		sameShare, reads, inParts bool
		want                      time.Duration
	}{
		"other tenant":        {want: unfairStallTimeout},
		"other tenant, slow":  {reads: true, want: unfairSendTimeout},
		"other tenant, parts": {inParts: true, want: unfairSendTimeout},
		"same cluster":        {sameShare: true, want: stallTimeout},
		"same cluster, slow":  {sameShare: true, reads: true, want: time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := New(32 * mega)
			holder := r.Share()
			waiter := holder
			if !c.sameShare {
				waiter = r.Share()
			}
			a, err := build(t.Context(), holder, 33)
			require.NoError(t, err)
			var aborted atomic.Bool
			sendPart := func() { a.Sending(func() { aborted.Store(true) }) }
			sendPart()
			for i := range time.Duration(60) {
				if c.inParts {
					time.AfterFunc(i*time.Second, sendPart)
				} else if c.reads {
					time.AfterFunc(i*time.Second, a.Progress)
				}
			}
			time.AfterFunc(time.Minute, a.Release)
			require.Equal(t, c.want, timeToBuild(t, waiter, 2), name)
			synctest.Wait()
			require.Equal(t, c.want < time.Minute, aborted.Load(), name)
		})
	}
}

func TestDiscardedDataDoesNotCountTowardResponseSizeLimit(t *testing.T) {
	ctx := With(t.Context(), &Limit{Bytes: 100, Err: context.Canceled})
	s := Size{Sent: 50}
	scratch, discard := Temporary(ctx)
	require.NoError(t, Of(scratch).Take(s))
	discard()
	require.NoError(t, Of(ctx).Take(s))
	require.NoError(t, Of(ctx).Take(s))
	require.ErrorIs(t, Of(ctx).Take(s), context.Canceled)
	require.Nil(t, Of(t.Context()))
}
