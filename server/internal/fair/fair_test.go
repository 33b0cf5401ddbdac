package fair

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/histogram"
	"github.com/kvd-io/kvd/internal/pause"
)

// bench simulates a host whose CPUs are contended while more than room requests are in flight.
type bench struct {
	*Host
	ctx                  context.Context
	clients              sync.WaitGroup
	room, used, inFlight atomic.Int64
}

func onBench(t *testing.T, room, used int64, test func(*testing.T, *bench)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		b := &bench{ctx: ctx}
		b.room.Store(room)
		b.used.Store(used)
		b.Host = New(func() int { return int(b.used.Load()) }, func() histogram.Snapshot { return histogram.Snapshot{} })
		b.cpuContended = func() bool { return b.inFlight.Load() > b.room.Load() }
		b.clients.Go(func() { b.Run(ctx) })
		defer b.clients.Wait()
		defer cancel()
		test(t, b)
	})
}

// request simulates a request of the given duration, and returns how long it was queued.
func (b *bench) request(ctx context.Context, l *Line, takes time.Duration) (time.Duration, error) {
	began := time.Now()
	leave, err := l.Enter(ctx)
	stood := time.Since(began)
	if err == nil {
		b.inFlight.Add(1)
		pause.For(ctx, takes)
		b.inFlight.Add(-1)
		leave()
	}
	return stood, err
}

// startNoisy starts a noisy tenant with 100 clients that send requests until ctx is canceled.
func (b *bench) startNoisy(ctx context.Context) *Line {
	l := b.Line()
	for range 100 {
		b.clients.Go(func() {
			for ctx.Err() == nil {
				_, _ = b.request(ctx, l, 7*time.Millisecond+time.Microsecond)
			}
		})
	}
	return l
}

func (b *bench) pass(d time.Duration) {
	pause.For(b.ctx, d)
	synctest.Wait()
}

func TestNoisyTenantIsLimitedToSpareCapacity(t *testing.T) {
	onBench(t, 20, 2, func(t *testing.T, b *bench) {
		b.startNoisy(b.ctx)
		b.pass(time.Second)
		var sum, cpuContended int64
		const looks = 1000
		for range looks {
			b.pass(10 * time.Millisecond)
			if sum += b.inFlight.Load(); b.cpuContended() {
				cpuContended++
			}
		}
		require.Less(t, cpuContended, int64(looks/20))
		require.Greater(t, sum/looks, int64(20/2))

		b.room.Store(1000)
		b.pass(10 * time.Second)
		require.EqualValues(t, 100, b.inFlight.Load(), "there is room for all again")
	})
}

func TestQuietTenantIsNeverQueued(t *testing.T) {
	onBench(t, 0, 2, func(t *testing.T, b *bench) {
		b.startNoisy(b.ctx)
		b.pass(time.Second)
		require.EqualValues(t, minWidth, b.inFlight.Load())
		quiet := b.Line()
		var stood atomic.Int64
		for range 3 {
			var all sync.WaitGroup
			for range burst {
				all.Go(func() {
					if d, err := b.request(b.ctx, quiet, time.Millisecond); d > 0 || err != nil {
						stood.Add(1)
					}
				})
			}
			all.Wait()
			b.pass(burst * burstEvery)
		}
		require.Zero(t, stood.Load())
	})
}

func TestOnlyActiveTenantIsNotLimited(t *testing.T) {
	onBench(t, 0, 1, func(t *testing.T, b *bench) {
		b.startNoisy(b.ctx)
		b.pass(time.Second)
		require.EqualValues(t, 100, b.inFlight.Load())
		b.used.Store(2)
		b.pass(5 * time.Second)
		require.EqualValues(t, minWidth, b.inFlight.Load())
		b.used.Store(1)
		b.pass(neighborTTL + time.Second)
		require.EqualValues(t, 100, b.inFlight.Load())
	})
}

// A neighbor that pauses for a moment is protected from the start of bulk work. One that has been
// idle for longer does not slow it down.
func TestBulkWorkIsPacedAfterANeighborsLastRequest(t *testing.T) {
	for idle, paced := range map[time.Duration]bool{time.Second: true, sharedLasts: false} {
		onBench(t, -1, 1, func(t *testing.T, b *bench) {
			quiet, noisy := b.Bulk.Bucket(), b.Bulk.Bucket()
			quiet.Observe(true, time.Millisecond)
			b.pass(idle)
			noisy.Observe(true, time.Millisecond)
			noisy.Charge(64 << 20)
			b.pass(step)
			require.Equal(t, paced, noisy.Paced(), "after %v", idle)
		})
	}
}

// Requests that hang do not block their queue. The requests at its end time out, and the host stops
// sampling once the load is gone.
func TestRequestsThatHang(t *testing.T) {
	onBench(t, 0, 2, func(t *testing.T, b *bench) {
		ctx, cancel := context.WithCancel(b.ctx)
		defer cancel()
		l := b.startNoisy(ctx)
		b.pass(time.Second)
		var refused atomic.Int64
		for range 1000 {
			b.clients.Go(func() {
				if stood, err := b.request(ctx, l, time.Hour); err == ErrBusy && stood == queueTimeout {
					refused.Add(1)
				}
			})
		}
		b.pass(queueTimeout)
		require.Greater(t, b.inFlight.Load(), int64(100))
		require.Greater(t, refused.Load(), int64(500))

		cancel()
		b.pass(3 * idleSteps * step)
		steps := b.steps.Load()
		b.pass(time.Minute)
		require.Equal(t, steps, b.steps.Load())
		require.Zero(t, b.width.Load())
		require.Zero(t, l.mu.waiting.Len())
	})
}

func TestCPUContentionIsDetected(t *testing.T) {
	d := newDelays()
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	for range 16 * runtime.GOMAXPROCS(0) {
		all.Go(func() {
			for ctx.Err() == nil {
				for began := time.Now(); time.Since(began) < longDelay; {
					continue
				}
				runtime.Gosched()
			}
		})
	}
	require.Eventually(t, d.cpuContended, time.Minute, step)
	cancel()
	all.Wait()
	require.Eventually(t, func() bool { return !d.cpuContended() }, time.Minute, step)
}
