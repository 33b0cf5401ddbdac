package admission

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const cpus = 4

var (
	listAll = &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")}
	put     = &pb.PutRequest{Key: []byte("k")}
)

// machine simulates a host on which large requests share the CPUs, and a small request is slow
// unless a CPU is free.
type machine struct {
	*Host
	t         *testing.T
	ctx       context.Context
	responses *memlimit.Capacity
	pools     *memlimit.Pools
	clients   sync.WaitGroup
	running   atomic.Int64
}

func onMachine(t *testing.T, test func(*testing.T, *machine)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		m := &machine{Host: NewHost(cpus), t: t, ctx: ctx, responses: memlimit.New(64 << 20), pools: memlimit.NewPools(256 << 20)}
		m.short = func() bool { return true }
		defer timeutil.Sleep(t.Context(), time.Minute) // the timers end
		defer m.clients.Wait()
		defer cancel()
		test(t, m)
	})
}

func (m *machine) tenant() *Control {
	c := &Control{Tenant: m.Tenant(), Memory: m.pools.Open(), Responses: m.responses.Share()}
	c.Tenant.Control = c
	return c
}

// execute runs a request that reads some bytes and then calls work. It returns the latency.
func execute(ctx context.Context, c *Control, req proto.Message, size int, reads memlimit.Size, work func()) (time.Duration, error) {
	r, began := &Request{Control: c}, time.Now()
	defer r.End()
	err := r.Execute(ctx, req, size, func(ctx context.Context) (int64, error) {
		if taker := memlimit.Of(ctx); taker != nil {
			if err := taker.Take(reads); err != nil {
				return 0, err
			}
		}
		work()
		return reads.Kept, nil
	})
	return time.Since(began), err
}

// compute uses a CPU for 20 ms.
func (m *machine) compute() {
	m.running.Add(1)
	defer m.running.Add(-1)
	for range 4 {
		timeutil.Sleep(m.ctx, 5*time.Millisecond*time.Duration(max(m.running.Load(), cpus))/cpus)
	}
}

// neighbor returns a tenant that has seen the latency of the idle machine.
func (m *machine) neighbor() *Control {
	c := m.tenant()
	m.send(c, put, series(time.Millisecond)...)
	return c
}

// series returns enough equal latencies to make the next request frequent.
func series(latency time.Duration) []time.Duration {
	return slices.Repeat([]time.Duration{latency}, minSeries)
}

// send runs small requests with the given latencies, one after another.
func (m *machine) send(c *Control, req proto.Message, latencies ...time.Duration) {
	for _, latency := range latencies {
		_, err := execute(m.ctx, c, req, 10, memlimit.Size{}, m.sleep(latency))
		require.NoError(m.t, err)
	}
}

func (m *machine) small(c *Control) time.Duration {
	took, _ := execute(m.ctx, c, put, 10, memlimit.Size{}, func() {
		timeutil.Sleep(m.ctx, time.Millisecond)
		if m.running.Load() >= cpus {
			timeutil.Sleep(m.ctx, 30*time.Millisecond)
		}
	})
	return took
}

// loads send one request of each kind of large work.
var loads = map[string]func(*machine, *Control) error{
	"lists": func(m *machine, c *Control) error {
		_, err := execute(m.ctx, c, listAll, 10, memlimit.Size{Kept: 1 << 20}, m.compute)
		return err
	},
	"filtered lists": func(m *machine, c *Control) error {
		_, err := execute(m.ctx, c, listAll, 10, memlimit.Size{Skipped: 16 << 20}, m.compute)
		return err
	},
	"large puts": func(m *machine, c *Control) error {
		_, err := execute(m.ctx, c, put, 1<<20, memlimit.Size{}, m.compute)
		return err
	},
	"forwarded scans": func(m *machine, c *Control) error {
		f := c.Tenant.Owner()(listAll, 10)
		err := f.Take(memlimit.Size{Skipped: 16 << 20})
		if err != nil && f.Done(err) {
			err = f.Await(m.ctx)
		}
		if err == nil {
			m.compute()
		}
		f.Done(err)
		return err
	},
}

// startBusy starts a tenant with 32 clients, and returns the number of their completed requests.
func (m *machine) startBusy(send func(*machine, *Control) error) *atomic.Int64 {
	c, done := m.tenant(), &atomic.Int64{}
	for range 32 {
		m.clients.Go(func() {
			for m.ctx.Err() == nil {
				if err := send(m, c); m.ctx.Err() == nil && assert.NoError(m.t, err) {
					done.Add(1)
				}
			}
		})
	}
	return done
}

// share returns the part of the machine's capacity that completed requests have used since began.
func share(done *atomic.Int64, began time.Time) float64 {
	return float64(done.Load()) * 0.02 / cpus / time.Since(began).Seconds()
}

func TestBusyTenantsUseIdleCPUsWithoutDelayingQuietTenants(t *testing.T) {
	for name, send := range loads {
		t.Run(name+" next to rare requests", func(t *testing.T) {
			onMachine(t, func(t *testing.T, m *machine) {
				began, done, neighbor := time.Now(), m.startBusy(send), m.neighbor()
				for range 15 {
					timeutil.Sleep(m.ctx, 200*time.Millisecond)
					m.small(neighbor)
				}
				require.Greater(t, share(done, began), 0.9)
			})
		})
		t.Run(name+" next to frequent requests", func(t *testing.T) {
			onMachine(t, func(t *testing.T, m *machine) {
				began, done, neighbor := time.Now(), m.startBusy(send), m.neighbor()
				var took []time.Duration
				for range 1000 {
					timeutil.Sleep(m.ctx, 3*time.Millisecond)
					took = append(took, m.small(neighbor))
				}
				slices.Sort(took)
				// The limit grows back until a request is delayed again, which hits 2% of them.
				require.Equal(t, time.Millisecond, took[975], "the neighbor's p97.5")
				require.Greater(t, share(done, began), 0.57)

				timeutil.Sleep(m.ctx, maxHold+maxCuts*recovery+time.Microsecond)
				require.EqualValues(t, 2*cpus, m.running.Load(), "the throttling ends with the neighbor's requests")
			})
		})
		t.Run(name+" of two tenants", func(t *testing.T) {
			onMachine(t, func(t *testing.T, m *machine) {
				began, first, second := time.Now(), m.startBusy(send), m.startBusy(send)
				timeutil.Sleep(m.ctx, 3*time.Second)
				require.InDelta(t, 0.5, share(first, began), 0.05)
				require.InDelta(t, 0.5, share(second, began), 0.05)
			})
		})
	}
}

func TestBusyTenantIsNotThrottledIfOtherTenantsAreNotDelayed(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		began, done, neighbor := time.Now(), m.startBusy(loads["lists"]), m.tenant()
		for range 500 {
			_, err := execute(m.ctx, neighbor, put, 10, memlimit.Size{}, func() { timeutil.Sleep(m.ctx, 4*time.Millisecond) })
			require.NoError(t, err)
		}
		require.Greater(t, share(done, began), 0.95)
	})
}

// hang starts requests that run until the test ends.
func (m *machine) hang(n int, c *Control, req proto.Message, size int, reads memlimit.Size) {
	for range n {
		m.clients.Go(func() { _, _ = execute(m.ctx, c, req, size, reads, func() { <-m.ctx.Done() }) })
	}
	synctest.Wait()
}

func TestOtherRequestsDoNotWaitBehindLargeReads(t *testing.T) {
	get := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("k")}}}
	update := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}}, Failure: []*pb.RequestOp{get}}
	onMachine(t, func(t *testing.T, m *machine) {
		c := m.tenant()
		m.hang(200, c, listAll, 10, memlimit.Size{Kept: 16 << 20})
		for name, r := range map[string]struct {
			req   proto.Message
			size  int
			reads int64
		}{
			"a small put": {put, 10, 0}, "a large put": {put, 1 << 20, 0}, "a small list": {listAll, 10, 0},
			"an update that returns a large value":     {update, 10, 500 << 10},
			"an update that returns the largest value": {update, 10, 3 << 20},
		} {
			took, err := execute(m.ctx, c, r.req, r.size, memlimit.Size{Kept: r.reads}, func() {})
			require.NoError(t, err, name)
			require.Zero(t, took, name)
		}
	})
}

func TestSmallReadsDoNotWaitForMemoryBehindLists(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		c := m.tenant()
		m.hang(200, c, listAll, 10, memlimit.Size{Kept: 16 << 20})
		require.Positive(t, c.Responses.Stats().Waiting)
		ctx, cancel := context.WithTimeout(m.ctx, time.Millisecond)
		defer cancel()
		for _, req := range []*pb.RangeRequest{{Key: []byte("k")}, listAll} {
			_, err := execute(ctx, c, req, 10, memlimit.Size{Kept: 200 << 10}, func() {})
			require.NoError(t, err)
		}
	})
}

func TestRequestsThatHangBlockOnlyTheirTenant(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		stuck, other := m.tenant(), m.tenant()
		m.hang(100, stuck, put, 1<<20, memlimit.Size{})
		took, err := execute(m.ctx, other, put, 1<<20, memlimit.Size{}, func() {})
		require.NoError(t, err)
		require.Equal(t, turnExpiry, took)

		timeutil.Sleep(m.ctx, maxWait)
		report := &kvdpb.SeatReport{}
		stuck.Tenant.Report(report)
		require.Len(t, report.Admission, 1)
		n := report.Admission[0]
		require.Equal(t, "large-write", n.Reason)
		require.Equal(t, []float64{92, 92, 92 * maxWait.Seconds()}, []float64{float64(n.Waits), float64(n.Rejections), n.WaitSeconds})

		_, err = execute(m.ctx, stuck, put, 1<<20, memlimit.Size{}, func() {})
		require.ErrorContains(t, err, "too many requests")
	})
}

func TestStalledStreamsDoNotPutTheirTenantBehindABusyOne(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		tenant := m.tenant().Tenant
		for range 2 * cpus {
			_, err := tenant.Await(m.ctx, StreamRead, 1) // never released
			require.NoError(t, err)
		}
		m.startBusy(func(m *machine, c *Control) error {
			turn, err := c.Tenant.Await(m.ctx, StreamRead, 1)
			defer turn.Release()
			m.compute()
			return err
		})
		timeutil.Sleep(m.ctx, time.Second)
		ctx, cancel := context.WithTimeout(m.ctx, turnExpiry)
		defer cancel()
		_, err := tenant.Await(ctx, StreamRead, 1)
		require.NoError(t, err)
	})
}

func TestCanceledRequestsReleaseMemoryAndConcurrencySlots(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		c := m.tenant()
		ctx, cancel := context.WithCancel(m.ctx)
		for range 50 { // some run, some wait for a turn and some for memory
			m.clients.Go(func() { _, _ = execute(ctx, c, listAll, 10, memlimit.Size{Kept: 20 << 20}, func() { <-ctx.Done() }) })
		}
		synctest.Wait()
		require.Positive(t, c.Responses.Stats().Waiting)
		cancel()
		m.clients.Wait()
		require.Zero(t, c.Responses.Stats().Bytes)
		require.Zero(t, c.Tenant.inFlight.Load())
		m.mu.Lock()
		defer m.mu.Unlock()
		require.Zero(t, c.Tenant.cost)
		require.Zero(t, c.Tenant.queued)
		require.Zero(t, m.queues[LargeRead].cost)
		require.Zero(t, m.queues[LargeRead].held)
	})
}

func TestForwardedWritesDoNotWaitBehindForwardedReads(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		admit, scan := m.tenant().Tenant.Owner(), memlimit.Size{Skipped: largeRead}
		for range 2 * cpus {
			require.NoError(t, admit(listAll, 10).Take(scan))
		}
		require.ErrorIs(t, admit(listAll, 10).Take(scan), errNoTurn)
		require.NoError(t, admit(put, 10).Take(scan))
	})
}

func TestTenantWithSlowRequestsDoesNotTakeMostTurns(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		lists := func(each time.Duration) *atomic.Int64 {
			return m.startBusy(func(m *machine, c *Control) error {
				_, err := execute(m.ctx, c, listAll, 10, memlimit.Size{Kept: 300 << 10}, func() { timeutil.Sleep(m.ctx, each) })
				return err
			})
		}
		began, fast := time.Now(), lists(20*time.Millisecond)
		lists(80 * time.Millisecond)
		timeutil.Sleep(m.ctx, 3*time.Second)
		require.InDelta(t, 1, share(fast, began), 0.1, "half of the two turns per CPU")
	})
}

func TestWaitCounterIncludesRequestsThatAreStillQueued(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		tenant := m.tenant().Tenant
		for range 2 {
			m.clients.Go(func() { _, _ = tenant.Await(m.ctx, Snapshot, 1) })
		}
		synctest.Wait()
		require.EqualValues(t, 1, tenant.counts[Snapshot].waits.Load())
	})
}

func TestRejectionsAreCountedByReason(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		c := m.tenant()
		_, err := execute(m.ctx, c, listAll, 10, memlimit.Size{Kept: 1 << 30}, func() {})
		require.ErrorContains(t, err, "response is too large")
		require.ErrorIs(t, (&Request{Control: c}).Charge(m.ctx, 1<<30, memlimit.ForCall), memlimit.ErrExhausted)
		c.Limiter = limit.New()
		c.Limiter.Set([]*kvdpb.Limit{{Name: "slow", Bytes: 1000}}, 1)
		large := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 20000)}
		_, err = execute(m.ctx, c, large, 10, memlimit.Size{}, func() {})
		require.NoError(t, err)
		_, err = execute(m.ctx, c, large, 10, memlimit.Size{}, func() {})
		require.ErrorContains(t, err, "too many requests")

		report, rejections := &kvdpb.SeatReport{}, map[string]uint64{}
		c.Tenant.Report(report)
		for _, n := range report.Admission {
			rejections[n.Reason] = n.Rejections
		}
		require.Equal(t, map[string]uint64{"client-memory": 1, "rate-limit": 1, "response-memory": 1}, rejections)
	})
}
