package admission

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/memlimit"
)

const quick, slow = time.Millisecond, 80 * time.Millisecond

func (m *machine) limitOf(c *Control, s Stage) float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.queues[s].limitFor(c.Tenant, m.now())
}

func TestThrottlingNeedsPressureAndADelayedSmallRequest(t *testing.T) {
	page := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z"), Limit: 10}
	filtered := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z"), MinModRevision: 9}
	compare := &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte("a"), RangeEnd: []byte("z")}}}
	nested := &pb.TxnRequest{Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: filtered}}}}
	for name, c := range map[string]struct {
		req         proto.Message
		usual       time.Duration
		short, want bool
	}{
		"put":           {put, quick, true, true},
		"page":          {page, quick, true, true},
		"no pressure":   {put, quick, false, false},
		"slow link":     {put, slow, true, false},
		"filter":        {filtered, quick, true, false},
		"compare":       {compare, quick, true, false},
		"nested filter": {nested, quick, true, false},
	} {
		onMachine(t, func(t *testing.T, m *machine) {
			m.short = func() bool { return c.short }
			busy, neighbor := m.tenant(), m.tenant()
			m.hang(20, busy, put, writeUnit, memlimit.Size{})
			m.send(neighbor, c.req, append(series(c.usual), slow)...)
			require.Equal(t, c.want, m.limitOf(busy, LargeWrite) < minWriteBytes, name)
			require.EqualValues(t, minWriteBytes, m.limitOf(neighbor, LargeWrite), name)
			require.EqualValues(t, 2*cpus, m.limitOf(busy, LargeRead), "%s: the queue is unused", name)
		})
	}
}

func TestBusyTenantKeepsItsThroughputOverSlowLinks(t *testing.T) {
	for _, size := range []int{10, writeUnit} {
		onMachine(t, func(t *testing.T, m *machine) {
			busy, neighbor := m.tenant(), m.tenant()
			alone := m.burst(busy, put, size, slow)
			m.clients.Go(func() {
				for m.ctx.Err() == nil {
					_, _ = execute(m.ctx, neighbor, put, 10, memlimit.Size{}, m.sleep(slow)) // fails only at the end
				}
			})
			m.sleep(time.Second)()
			require.Equal(t, alone, m.burst(busy, put, size, slow))
		})
	}
}

// burst returns how long many concurrent requests take.
func (m *machine) burst(c *Control, req proto.Message, size int, latency time.Duration) time.Duration {
	var all sync.WaitGroup
	began := time.Now()
	for range 10 * m.uncrowded {
		all.Go(func() {
			if _, err := execute(m.ctx, c, req, size, memlimit.Size{}, m.sleep(latency)); err != nil {
				m.t.Error(err)
			}
		})
	}
	all.Wait()
	return time.Since(began)
}

func TestFloodOfSmallRequestsIsHalved(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		c := m.tenant()
		m.hang(5*requestsPerCPU*cpus, c, put, 10, memlimit.Size{}) // four fifths are crowded
		require.Equal(t, quick, m.burst(c, put, 10, quick))
		m.send(m.neighbor(), put, slow)
		require.Equal(t, 5*quick, m.burst(c, put, 10, quick))
		require.Equal(t, quick, m.burst(c, &pb.DeleteRangeRequest{Key: []byte("k")}, 10, quick), "deletions are exempt")
		m.sleep(maxHold + maxCuts*recovery)()
		require.Equal(t, quick, m.burst(c, put, 10, quick))
	})
}

func TestLimitBelowOneRequestHoldsOnAverageAndHasAFloor(t *testing.T) {
	onMachine(t, func(t *testing.T, m *machine) {
		done, neighbor := m.startBusy(loads["large puts"]), m.neighbor()
		m.send(neighbor, put, slow, slow, slow, slow, slow, slow)
		began := time.Now()
		done.Store(0)
		for range 20 {
			m.send(neighbor, put, slow)
		}
		require.InDelta(t, 0.5/cpus, share(done, began), 0.02, "half a request at a time")
	})
}

func TestDelayThrottlesOnlyTheHostsUnderPressure(t *testing.T) {
	for _, short := range []bool{false, true} {
		onMachine(t, func(t *testing.T, m *machine) {
			m.short = func() bool { return short }
			busy, neighbor, idle := m.tenant(), m.tenant(), NewHost(cpus)
			idle.short = func() bool { return false }
			neighbor.Tenant = idle.Tenant()
			neighbor.Tenant.Announce = m.Tenant().Delayed
			m.hang(20, busy, put, writeUnit, memlimit.Size{})
			m.send(neighbor, put, append(series(quick), slow)...)
			require.Equal(t, short, m.limitOf(busy, LargeWrite) < minWriteBytes)
		})
	}
}

func TestShortSeriesOfRequestsCauseNoThrottling(t *testing.T) {
	for name, send := range loads {
		onMachine(t, func(t *testing.T, m *machine) {
			neighbors := make([]*Control, 10)
			for i := range neighbors {
				neighbors[i] = m.neighbor()
			}
			m.sleep(time.Second)()
			began, done := time.Now(), m.startBusy(send)
			for i := range 30 { // each neighbor sends two requests every two seconds
				m.sleep(200*time.Millisecond - 2*slow)()
				m.send(neighbors[i%len(neighbors)], put, slow, slow)
			}
			assert.Greater(t, share(done, began), 0.95, name)
		})
	}
}

func TestSerializableReadsDoNotMakeASlowLinkLookLikeADelay(t *testing.T) {
	get, local := &pb.RangeRequest{Key: []byte("a")}, &pb.RangeRequest{Key: []byte("a"), Serializable: true}
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: local}}}}
	for _, serializable := range []proto.Message{local, txn} {
		onMachine(t, func(t *testing.T, m *machine) {
			busy, neighbor := m.tenant(), m.neighbor()
			m.hang(20, busy, put, writeUnit, memlimit.Size{})
			m.send(neighbor, serializable, quick)
			m.send(neighbor, get, slow, slow, slow, slow)
			require.EqualValues(t, minWriteBytes, m.limitOf(busy, LargeWrite))
			m.send(neighbor, serializable, slow)
			require.Less(t, m.limitOf(busy, LargeWrite), float64(minWriteBytes))
		})
	}
}
