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

	"github.com/kvd-io/kvd/api/limit"
	"github.com/kvd-io/kvd/internal/admission/memlimit"
	"github.com/kvd-io/kvd/internal/base/timeutil"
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
	responses *memlimit.Room
	pools     *memlimit.Pools
	clients   sync.WaitGroup
	running   atomic.Int64
	tenants   atomic.Uint32
}

func onMachine(t *testing.T, test func(*testing.T, *machine)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		m := &machine{Host: NewHost(cpus), t: t, ctx: ctx, responses: memlimit.New(64 << 20), pools: memlimit.NewPools(256 << 20)}
		defer timeutil.Sleep(t.Context(), time.Minute) // the timers end
		defer m.clients.Wait()
		defer cancel()
		test(t, m)
	})
}

func (m *machine) tenant() *Control {
	c := &Control{Tenant: m.Tenant(m.tenants.Add(1)), Memory: m.pools.Open(), Responses: m.responses.Share()}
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

func (m *machine) small(c *Control) time.Duration {
	took, _ := execute(m.ctx, c, put, 10, memlimit.Size{}, func() {
		if timeutil.Sleep(m.ctx, time.Millisecond); m.running.Load() >= cpus {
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
				began, done, neighbor := time.Now(), m.startBusy(send), m.tenant()
				for range 15 {
					timeutil.Sleep(m.ctx, 200*time.Millisecond)
					m.small(neighbor)
				}
				require.Greater(t, share(done, began), 0.9)
			})
		})
		t.Run(name+" next to frequent requests", func(t *testing.T) {
			onMachine(t, func(t *testing.T, m *machine) {
				began, done, neighbor := time.Now(), m.startBusy(send), m.tenant()
				var took []time.Duration
				for range 1000 {
					timeutil.Sleep(m.ctx, 3*time.Millisecond)
					took = append(took, m.small(neighbor))
				}
				slices.Sort(took)
				require.Equal(t, time.Millisecond, took[990], "the neighbor's p99")
				require.Greater(t, share(done, began), 0.7)

				timeutil.Sleep(m.ctx, maxGap+pollInterval+time.Microsecond)
				require.EqualValues(t, 2*cpus, m.running.Load(), "the protection ends with the neighbor's requests")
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

// protect makes a neighbor protected until the test ends.
func (m *machine) protect() {
	neighbor := m.tenant()
	_, err := execute(m.ctx, neighbor, put, 10, memlimit.Size{}, func() { timeutil.Sleep(m.ctx, time.Second) })
	require.NoError(m.t, err)
	m.hang(1, neighbor, put, 10, memlimit.Size{})
}

func TestSmallRequestsAreThrottledOnlyWhileAnotherTenantIsDelayed(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		c := m.tenant()
		burst := func(req proto.Message) time.Duration {
			var all sync.WaitGroup
			began := time.Now()
			for range 10 * requestsPerCPU * cpus {
				all.Go(func() {
					_, err := execute(m.ctx, c, req, 10, memlimit.Size{}, func() { timeutil.Sleep(m.ctx, time.Millisecond) })
					assert.NoError(t, err)
				})
			}
			all.Wait()
			return time.Since(began)
		}
		require.Equal(t, time.Millisecond, burst(put))
		m.protect()
		require.Equal(t, 9*time.Millisecond, burst(put))
		require.Equal(t, time.Millisecond, burst(&pb.DeleteRangeRequest{Key: []byte("k")}), "deletions are exempt")
	})
}

func TestStalledStreamsDelayOtherStreamsOnlyBriefly(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		c := m.tenant()
		send := func(messages int) time.Duration {
			began := time.Now()
			for range messages {
				_, err := c.Tenant.Await(m.ctx, StreamMessage, m.queues[StreamMessage].narrow)
				require.NoError(t, err)
			}
			return time.Since(began)
		}
		require.Zero(t, send(100))
		m.protect()
		require.Equal(t, 2*streamExpiry, send(3))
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

func TestSlowScansOnOtherMembersDoNotThrottleNeighbors(t *testing.T) {
	filtered := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z"), MinModRevision: 9}
	for name, req := range map[string]proto.Message{
		"filter":  filtered,
		"compare": &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte("a"), RangeEnd: []byte("z")}}},
		"nested":  &pb.TxnRequest{Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: filtered}}}},
	} {
		onMachine(t, func(t *testing.T, m *machine) {
			c := m.tenant()
			_, err := execute(m.ctx, c, req, 10, memlimit.Size{}, func() { timeutil.Sleep(m.ctx, time.Second) })
			require.NoError(t, err)
			m.hang(1, c, req, 10, memlimit.Size{})
			require.False(t, m.protecting.Load(), name)
		})
	}
}

func TestTenantIsProtectedOnTheOtherHostsThatDelayIt(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		began, done := time.Now(), m.startBusy(loads["lists"])
		// The neighbor's client uses an idle host, but its requests need a CPU of the busy one.
		neighbor := m.tenant()
		neighbor.Tenant = NewHost(cpus).Tenant(99)
		neighbor.Tenant.Announce = m.Tenant(99).ProtectBriefly
		for range 15 {
			timeutil.Sleep(m.ctx, 200*time.Millisecond)
			m.small(neighbor)
		}
		require.Greater(t, share(done, began), 0.95, "rare requests throttle no other host")

		slow := 0
		for range 1000 {
			if timeutil.Sleep(m.ctx, 3*time.Millisecond); m.small(neighbor) > time.Millisecond {
				slow++
			}
		}
		require.Less(t, slow, 10)
		timeutil.Sleep(m.ctx, 2*announceInterval+pollInterval+time.Microsecond)
		require.EqualValues(t, 2*cpus, m.running.Load(), "the protection ends with the neighbor's requests")
	})
}

func TestThrottledWriterKeepsMoreThanHalfOfItsThroughput(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		done := m.startBusy(loads["large puts"])
		timeutil.Sleep(m.ctx, 2*time.Second)
		alone := done.Swap(0)
		m.protect()
		done.Store(0)
		timeutil.Sleep(m.ctx, 2*time.Second)
		require.InDelta(t, 0.55, float64(done.Load())/float64(alone), 0.04)
	})
}

func TestPastSlownessDoesNotSetThePaceOfLaterWrites(t *testing.T) {
	for _, slow := range []time.Duration{400 * time.Millisecond, 2 * time.Second} {
		onMachine(t, func(t *testing.T, m *machine) {
			c := m.tenant()
			write := func(rounds int, latency time.Duration) time.Duration {
				var clients sync.WaitGroup
				began := time.Now()
				for range 100 {
					clients.Go(func() {
						for range rounds {
							_, err := execute(m.ctx, c, put, 50<<10, memlimit.Size{}, func() { timeutil.Sleep(m.ctx, latency) })
							assert.NoError(t, err)
						}
					})
				}
				clients.Wait()
				return time.Since(began)
			}
			write(3, slow)
			m.protect()
			require.Less(t, write(10, 2*time.Millisecond), 500*time.Millisecond, "after writes of %v", slow)
		})
	}
}

func TestTenantWithOnlyPaginatedListsIsProtected(t *testing.T) {
	page := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z"), Limit: 10}
	onMachine(t, func(t *testing.T, m *machine) {
		c := m.tenant()
		_, err := execute(m.ctx, c, page, 10, memlimit.Size{}, func() { timeutil.Sleep(m.ctx, time.Second) })
		require.NoError(t, err)
		m.hang(1, c, page, 10, memlimit.Size{})
		require.True(t, m.protecting.Load())
	})
}

func TestOccasionalLargeWritesDoNotSetThePaceOfABurst(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		c, send := m.tenant(), loads["large puts"]
		for range 100 {
			require.NoError(t, send(m, c))
		}
		m.protect()
		began := time.Now()
		var burst sync.WaitGroup
		for range 30 {
			burst.Go(func() { assert.NoError(t, send(m, c)) })
		}
		burst.Wait()
		require.Equal(t, 200*time.Millisecond, time.Since(began), "three at a time")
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

func TestFirstThrottledWriteIsFollowedByAWholePause(t *testing.T) {
	const size, now = 1 << 20, time.Hour
	p := writePace{bytes: 20 * size, spent: time.Second, latency: 50 * time.Millisecond}
	p.delay(now, size, size)
	require.Greater(t, p.next-now, 80*time.Millisecond, "50 ms per write, at 0.55 times the normal rate")
}

func TestFewerLargeWritesAreAdmittedOnlyAfterANeighborWasDelayed(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		m.Host = NewHost(2)
		writer, neighbor := m.tenant(), m.tenant()
		admitted := func() (n int) {
			for ; ; n++ {
				turn, granted := writer.Tenant.enqueue(LargeWrite, narrowBytes)
				defer turn.Release()
				if !granted {
					return n
				}
			}
		}
		send := func(c *Control, latencies ...time.Duration) {
			for _, latency := range latencies {
				_, err := execute(m.ctx, c, put, 10, memlimit.Size{}, func() { timeutil.Sleep(m.ctx, latency) })
				require.NoError(t, err)
				timeutil.Sleep(m.ctx, time.Second)
			}
		}
		const quick, slow = 2 * time.Millisecond, 100 * time.Millisecond
		delayItself := func() {
			large, _ := writer.Tenant.enqueue(LargeWrite, narrowBytes)
			defer large.Release()
			send(writer, quick, slow)
		}
		send(neighbor, slow, slow, 3*slow)
		require.Equal(t, 8, admitted(), "a slow disk or link needs the normal limit")
		delayItself()
		require.Equal(t, 8, admitted(), "the writer has delayed only itself")
		send(neighbor, quick, slow)
		require.Equal(t, 4, admitted())
		delayItself()
		require.Equal(t, 4, admitted(), "the neighbor's delay still counts")
		timeutil.Sleep(m.ctx, protectFor)
		require.Equal(t, 8, admitted())
	})
}

func TestJSONReadsArePacedOnlyTogetherWithWrites(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		c := m.tenant()
		var lists atomic.Int64
		var stopWrites atomic.Bool
		for range 32 {
			m.clients.Go(func() {
				for !stopWrites.Load() && loads["large puts"](m, c) == nil && m.ctx.Err() == nil {
					continue
				}
			})
		}
		m.clients.Go(func() {
			for timeutil.Sleep(m.ctx, 50*time.Millisecond) {
				turn, _ := c.Tenant.Await(m.ctx, JSONRead, 1)
				timeutil.Sleep(m.ctx, 50*time.Millisecond)
				turn.Release()
				lists.Add(1)
			}
		})
		rate := func() float64 {
			lists.Store(0)
			timeutil.Sleep(m.ctx, 5*time.Second)
			return float64(lists.Load()) / 5
		}
		require.InDelta(t, 10, rate(), 0.5)
		m.protect()
		require.InDelta(t, 5.5, rate(), 0.5)
		stopWrites.Store(true)
		timeutil.Sleep(m.ctx, time.Second)
		require.InDelta(t, 10, rate(), 0.5)
	})
}

// One JSON read during heavy writing says nothing about how many the tenant could make.
func TestFewEarlierJSONReadsDoNotSetThePaceOfLaterOnes(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		c := m.tenant()
		for range 32 {
			m.clients.Go(func() {
				for loads["large puts"](m, c) == nil && m.ctx.Err() == nil {
					continue
				}
			})
		}
		const listTime = 20 * time.Millisecond
		list := func() {
			turn, err := c.Tenant.Await(m.ctx, JSONRead, 1)
			require.NoError(t, err)
			timeutil.Sleep(m.ctx, listTime)
			turn.Release()
		}
		timeutil.Sleep(m.ctx, time.Second)
		list()
		timeutil.Sleep(m.ctx, time.Second)
		m.protect()
		began := time.Now()
		for range 10 {
			list()
		}
		require.Less(t, time.Since(began), 10*(maxJSONSlowdown*listTime+pollInterval))
	})
}

func TestTenantIsThrottledOnlyInFavorOfAnother(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		state := func() []bool { return []bool{m.Protecting(), m.Throttled(1), m.Throttled(2)} }
		m.Tenant(1).ProtectBriefly()
		require.Equal(t, []bool{true, false, true}, state())
		m.Tenant(2).ProtectBriefly()
		require.Equal(t, []bool{true, true, true}, state())
		timeutil.Sleep(m.ctx, time.Second)
		require.Equal(t, []bool{false, false, false}, state())
	})
}
