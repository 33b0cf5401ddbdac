package admission

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
)

const (
	capacity   = 1000 // writes per second
	minBacklog = 256
	deadline   = 2 * time.Second
)

// server serves writes in arrival order, including those whose clients have given up.
type server struct {
	*Shedder
	mu                  sync.Mutex
	busyUntil           time.Time
	calls               sync.WaitGroup
	succeeded, rejected atomic.Int64
	busy                atomic.Bool
}

func withServer(t *testing.T, test func(*testing.T, *server)) {
	synctest.Test(t, func(t *testing.T) {
		s := &server{}
		s.Shedder = NewShedder(ShedderConfig{MinBacklog: minBacklog, Timeout: 7 * time.Second, Short: s.busy.Load, Logger: zap.NewNop()})
		defer s.calls.Wait()
		test(t, s)
	})
}

// write sends one write, which takes delay longer than its time in the queue.
func (s *server) write(delay time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	if s.Rejects(ctx, false) {
		s.rejected.Add(1)
		time.Sleep(time.Millisecond)
		return
	}
	w := s.Begin()
	s.mu.Lock()
	wait := max(time.Until(s.busyUntil), 0) + time.Second/capacity
	s.busyUntil = time.Now().Add(wait)
	s.mu.Unlock()
	select {
	case <-time.After(wait + delay):
		s.succeeded.Add(1)
		w.End(ctx, nil)
	case <-ctx.Done():
		w.End(ctx, ctx.Err())
	}
}

// offer starts writes at a fixed rate, with the given delays in turn. It returns how many succeeded
// and how many were rejected meanwhile.
func (s *server) offer(rate, seconds int, delays ...time.Duration) (succeeded, rejected int) {
	for i := range rate * seconds {
		s.calls.Go(func() { s.write(delays[i%len(delays)]) })
		time.Sleep(time.Second / time.Duration(rate))
	}
	return int(s.succeeded.Swap(0)), int(s.rejected.Swap(0))
}

func TestWritesKeepSucceedingAtTwiceTheCapacity(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		s.offer(2*capacity, 10, 0)
		succeeded, _ := s.offer(2*capacity, 5, 0)
		require.Greater(t, succeeded, 5*capacity*9/10)

		s.offer(capacity/10, 1, 0)
		_, rejected := s.offer(capacity/10, 11, 0)
		require.Zero(t, rejected)
		_, rejected = s.offer(2*capacity, 1, 0)
		require.Zero(t, rejected, "a burst after the overload")
	})
}

func TestResourcePressureShortensTheBacklog(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		queued := func() float64 {
			s.mu.Lock()
			defer s.mu.Unlock()
			return time.Until(s.busyUntil).Seconds() * capacity
		}
		s.offer(2*capacity, 12, 0)
		require.InEpsilon(t, minBacklog+capacity*deadline.Seconds()/deadlineShare, queued(), 0.1)
		s.busy.Store(true)
		succeeded, _ := s.offer(2*capacity, 2, 0)
		require.InEpsilon(t, minBacklog, queued(), 0.1)
		require.Greater(t, succeeded, 2*capacity*9/10)
	})
}

func TestCallsThatNeverWriteDoNotProlongAnOverload(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		_, rejected := s.offer(2*capacity, 10, 0)
		require.NotZero(t, rejected)
		time.Sleep(deadline)
		for range 10 * minBacklog {
			require.False(t, s.Rejects(t.Context(), false))
		}
	})
}

func TestClientsThatMeetTheirDeadlinesAreNeverRejected(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		const clients, writes = capacity * 19 / 10, 5
		for range clients {
			s.calls.Go(func() {
				for range writes {
					s.write(0)
				}
			})
		}
		s.calls.Wait()
		require.EqualValues(t, clients*writes, s.succeeded.Load())
	})
}

func TestOutageIsNoOverload(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		s.offer(capacity/2, 1, 0)
		_, rejected := s.offer(capacity/2, 5, time.Hour)
		require.Zero(t, rejected)
	})
}

func TestShardWithoutQuorumBehindSlowLinksIsNoOverload(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		_, rejected := s.offer(capacity/2, 6, 200*time.Millisecond, time.Hour)
		require.Zero(t, rejected)
	})
}

func TestCongestedKeyNextToFewHealthyWritesIsNoOverload(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		delays := append(slices.Repeat([]time.Duration{time.Hour}, 48), 120*time.Millisecond, 1900*time.Millisecond)
		_, rejected := s.offer(capacity/2, 6, delays...)
		require.Zero(t, rejected)
	})
}

func TestPauseSoonAfterAnOverloadRejectsNothing(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		s.busy.Store(true)
		s.offer(2*capacity, 10, 0)
		s.offer(capacity/2, 3, 0)
		s.mu.Lock()
		s.busyUntil = time.Now().Add(deadline / 3)
		s.mu.Unlock()
		_, rejected := s.offer(capacity/2, 3, 0)
		require.Zero(t, rejected)

		succeeded, rejected := s.offer(2*capacity, 6, 0)
		require.NotZero(t, rejected)
		require.Greater(t, succeeded, 6*capacity*9/10, "the overload returns, and needs no timeouts to be detected")
	})
}
