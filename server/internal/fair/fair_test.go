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

// bench is a host whose processors are crowded while more than room requests are under way.
type bench struct {
	*Host
	ctx                  context.Context
	clients              sync.WaitGroup
	room, used, underWay atomic.Int64
}

func onBench(t *testing.T, room, used int64, test func(*testing.T, *bench)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		b := &bench{ctx: ctx}
		b.room.Store(room)
		b.used.Store(used)
		b.Host = New(func() int { return int(b.used.Load()) }, func() histogram.Snapshot { return histogram.Snapshot{} })
		b.crowded = func() bool { return b.underWay.Load() > b.room.Load() }
		b.clients.Go(func() { b.Run(ctx) })
		defer b.clients.Wait()
		defer cancel()
		test(t, b)
	})
}

// request takes so long, and returns how long it stood in line.
func (b *bench) request(ctx context.Context, l *Line, takes time.Duration) (time.Duration, error) {
	began := time.Now()
	leave, err := l.Enter(ctx)
	stood := time.Since(began)
	if err == nil {
		b.underWay.Add(1)
		pause.For(ctx, takes)
		b.underWay.Add(-1)
		leave()
	}
	return stood, err
}

// loud has a hundred clients send until ctx ends.
func (b *bench) loud(ctx context.Context) *Line {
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

func TestALoudTenantGetsWhatIsLeft(t *testing.T) {
	onBench(t, 20, 2, func(t *testing.T, b *bench) {
		b.loud(b.ctx)
		b.pass(time.Second)
		var sum, crowded int64
		const looks = 1000
		for range looks {
			b.pass(10 * time.Millisecond)
			if sum += b.underWay.Load(); b.crowded() {
				crowded++
			}
		}
		require.Less(t, crowded, int64(looks/20))
		require.Greater(t, sum/looks, int64(20/2))

		b.room.Store(1000)
		b.pass(10 * time.Second)
		require.EqualValues(t, 100, b.underWay.Load(), "there is room for all again")
	})
}

func TestAQuietTenantNeverStandsInLine(t *testing.T) {
	onBench(t, 0, 2, func(t *testing.T, b *bench) {
		b.loud(b.ctx)
		b.pass(time.Second)
		require.EqualValues(t, leastWidth, b.underWay.Load())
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

func TestWhoIsAloneHasAll(t *testing.T) {
	onBench(t, 0, 1, func(t *testing.T, b *bench) {
		b.loud(b.ctx)
		b.pass(time.Second)
		require.EqualValues(t, 100, b.underWay.Load())
		b.used.Store(2)
		b.pass(5 * time.Second)
		require.EqualValues(t, leastWidth, b.underWay.Load())
		b.used.Store(1)
		b.pass(companyLasts + time.Second)
		require.EqualValues(t, 100, b.underWay.Load())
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

// TestRequestsThatHang: their line moves all the same, those at its end are refused in time, and
// the host stops looking when they are gone.
func TestRequestsThatHang(t *testing.T) {
	onBench(t, 0, 2, func(t *testing.T, b *bench) {
		ctx, cancel := context.WithCancel(b.ctx)
		defer cancel()
		l := b.loud(ctx)
		b.pass(time.Second)
		var refused atomic.Int64
		for range 1000 {
			b.clients.Go(func() {
				if stood, err := b.request(ctx, l, time.Hour); err == ErrBusy && stood == patience {
					refused.Add(1)
				}
			})
		}
		b.pass(patience)
		require.Greater(t, b.underWay.Load(), int64(100))
		require.Greater(t, refused.Load(), int64(500))

		cancel()
		b.pass(3 * calmSteps * step)
		steps := b.steps.Load()
		b.pass(time.Minute)
		require.Equal(t, steps, b.steps.Load())
		require.Zero(t, b.width.Load())
		require.Zero(t, l.mu.waiting.Len())
	})
}

func TestGoroutinesThatWaitAreSeen(t *testing.T) {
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
	require.Eventually(t, d.crowded, time.Minute, step)
	cancel()
	all.Wait()
	require.Eventually(t, func() bool { return !d.crowded() }, time.Minute, step)
}
