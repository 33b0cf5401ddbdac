package admission

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/admission/memlimit"
	"github.com/kvd-io/kvd/internal/base/timeutil"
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

func TestPaceDoesNotDependOnEarlierCompetitors(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		ctx, stopOther := context.WithCancel(m.ctx)
		done := m.startWriter(m.ctx, 32, m.compute)
		m.startWriter(ctx, 32, m.compute)
		timeutil.Sleep(m.ctx, 3*time.Second)
		stopOther()
		m.protect()
		timeutil.Sleep(m.ctx, time.Second)
		began := time.Now()
		done.Store(0)
		timeutil.Sleep(m.ctx, 2*time.Second)
		require.Greater(t, share(done, began), 0.5)
		require.Less(t, share(done, began), 0.72, "the narrow limit alone would allow 0.75")
	})
}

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

func TestDiscardedJSONReadsDoNotCountTowardThePace(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		c := m.tenant()
		write, err := c.Tenant.Await(m.ctx, LargeWrite, wideWriteBytes)
		require.NoError(t, err)
		defer write.Release()
		r, attempts := &Request{Control: c, Copies: 2}, 0
		require.NoError(t, r.Execute(m.ctx, listAll, LargeMessage, func(context.Context) (int64, error) {
			if attempts++; attempts < 3 {
				return 0, errNoTurn
			}
			return 0, nil
		}))
		r.End()
		require.EqualValues(t, 1, c.Tenant.pace.jsonReads)
	})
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
		measure := func() float64 {
			began := time.Now()
			done.Store(0)
			timeutil.Sleep(m.ctx, 3*time.Second)
			return share(done, began)
		}
		require.Greater(t, measure(), 0.95)
		m.protect()
		require.Greater(t, measure(), 0.5)
	})
}

func TestLeadingWriterStopsYieldingWhenItsCompetitorIsIdle(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		leader, other := m.Tenant(1), m.Tenant(2)
		admit := func(tenant *Tenant, size int64) *Turn {
			turn, err := tenant.Await(m.ctx, LargeWrite, size)
			require.NoError(t, err)
			return turn
		}
		first := admit(other, wideWriteBytes/2)
		admit(other, LargeMessage).Release()
		first.Release()
		defer admit(leader, wideWriteBytes/2).Release() // this write hangs
		admit(leader, wideWriteBytes+LargeMessage).Release()
		began := time.Now()
		admit(leader, LargeMessage).Release()
		require.InDelta(t, minSample, time.Since(began), float64(pollInterval))
	})
}

func TestJSONPausesDoNotAccumulate(t *testing.T) {
	const took = 5 * time.Millisecond
	p := writePace{spent: time.Second, jsonReads: 1}
	for now := time.Hour; now < time.Hour+time.Second; now += took {
		p.delayJSON(now-took, now, 1)
		require.Equal(t, (maxJSONSlowdown-1)*took, p.nextJSON-now)
	}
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
