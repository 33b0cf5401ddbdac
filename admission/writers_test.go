package admission

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/timeutil"
)

// startWriter starts a tenant whose clients send large puts until ctx ends. Each put calls work.
func (m *machine) startWriter(ctx context.Context, clients int, work func()) *atomic.Int64 {
	c, done := m.tenant(), new(atomic.Int64)
	for range clients {
		m.clients.Go(func() {
			for ctx.Err() == nil {
				if _, err := execute(ctx, c, put, 1<<20, memlimit.Size{}, work); err == nil {
					done.Add(1)
				}
			}
		})
	}
	return done
}

func (m *machine) sleep(d time.Duration) func() { return func() { timeutil.Sleep(m.ctx, d) } }

func TestBusyWritersWithDifferentLatenciesWriteEqually(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		// Neither tenant has a backlog in the queue for turns, as if it waited for request memory.
		fast := m.startWriter(m.ctx, 6, m.sleep(200*time.Millisecond))
		slow := m.startWriter(m.ctx, 6, m.sleep(300*time.Millisecond))
		timeutil.Sleep(m.ctx, 20*time.Second)
		require.InEpsilon(t, slow.Load(), fast.Load(), 0.1)
		require.Greater(t, slow.Load(), int64(350))
	})
}

func TestStalledOrModestWritersDoNotSlowABusyOne(t *testing.T) {
	for name, other := range map[string]struct {
		clients int
		latency time.Duration
	}{"stalled": {32, time.Hour}, "modest": {1, 200 * time.Millisecond}} {
		onMachine(t, func(t *testing.T, m *machine) {
			m.startWriter(m.ctx, other.clients, m.sleep(other.latency))
			began, done := time.Now(), m.startWriter(m.ctx, 32, m.compute)
			timeutil.Sleep(m.ctx, 5*time.Second)
			require.Greater(t, share(done, began), 0.95, name)
		})
	}
}

func TestSmallBurstsTakeNoShareFromABusyWriter(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		done, c := m.startWriter(m.ctx, 32, m.compute), m.tenant()
		for range 8 {
			m.clients.Go(func() {
				for timeutil.Sleep(m.ctx, 200*time.Millisecond) {
					_, _ = execute(m.ctx, c, put, 40<<10, memlimit.Size{}, func() {}) // fails only at the end
				}
			})
		}
		began := time.Now()
		timeutil.Sleep(m.ctx, 3*time.Second)
		require.Greater(t, share(done, began), 0.95)
	})
}

func TestLeadingWriterStopsYieldingWhenItsCompetitorIsIdle(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		leader, other := m.Tenant(), m.Tenant()
		admit := func(tenant *Tenant, size int64) *Turn {
			turn, err := tenant.Await(m.ctx, LargeWrite, size)
			require.NoError(t, err)
			return turn
		}
		first := admit(other, minWriteBytes/2)
		admit(other, LargeMessage).Release()
		first.Release()
		defer admit(leader, minWriteBytes/2).Release() // this write hangs
		admit(leader, minWriteBytes+LargeMessage).Release()
		began := time.Now()
		admit(leader, LargeMessage).Release()
		require.InDelta(t, busyFor, time.Since(began), float64(pollInterval))
	})
}

func TestWriterThatCannotCatchUpIsIgnored(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		m.Host = NewHost(2)
		fast := m.startWriter(m.ctx, 32, m.sleep(40*time.Millisecond)) // 200 puts per second alone
		m.startWriter(m.ctx, 6, m.sleep(400*time.Millisecond))
		timeutil.Sleep(m.ctx, 20*time.Second)
		require.Greater(t, fast.Load()/20, int64(120))
	})
}
