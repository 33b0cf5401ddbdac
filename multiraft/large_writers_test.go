package multiraft

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const hostShard, busyShard, quietShard = 1, 1<<32 | 1, 2<<32 | 1

func hostWithThreeClusters(t *testing.T) (*cluster, *Host) {
	c := newTestCluster(t, 1, func(cfg *Config) { cfg.stepWorkers = 1 })
	for _, shard := range []uint64{hostShard, busyShard, quietShard} {
		c.group(shard, 1)
		c.propose(shard, "small")
	}
	return c, c.nodes[0].host
}

func TestTenantUsesASpareWorkerOnlyWhileItMakesLargeWrites(t *testing.T) {
	c, h := hostWithThreeClusters(t)
	large := strings.Repeat("x", largeWriteBytes)
	eventually(t, "the group moves", func() bool {
		c.propose(hostShard, large)
		c.propose(quietShard, "small")
		c.propose(busyShard, large)
		return h.engine.OnSpareWorker(busyShard)
	})
	require.False(t, h.engine.OnSpareWorker(hostShard))
	require.False(t, h.engine.OnSpareWorker(quietShard))
	eventually(t, "the group moves back", func() bool { return !h.engine.OnSpareWorker(busyShard) })
	c.propose(busyShard, "small")
}

func TestBlockedSpareWorkerDoesNotDelayOtherClusters(t *testing.T) {
	c, h := hostWithThreeClusters(t)
	h.largeWriters.move([]uint64{busyShard})
	h.replica(busyShard).inside.Load().BetweenSteps(func() {
		_, err := h.Propose(busyShard, []byte("wakes the worker, which then blocks"))
		require.NoError(t, err)
		for _, shard := range []uint64{quietShard, hostShard, quietShard} {
			c.propose(shard, "small")
		}
	})
}

func TestReplicaDoesNotStopDuringAMove(t *testing.T) {
	c, h := hostWithThreeClusters(t)
	r := h.replica(busyShard)
	require.NoError(t, h.awaitWorkers(c.ctx(), r))
	func() {
		h.largeWriters.moving.Lock()
		defer h.largeWriters.moving.Unlock()
		ctx, cancel := context.WithTimeout(c.ctx(), 100*time.Millisecond)
		defer cancel()
		require.ErrorIs(t, h.StopReplica(ctx, busyShard, r.id), context.DeadlineExceeded)
		require.True(t, h.Running(busyShard))
	}()
	require.NoError(t, h.StopReplica(c.ctx(), busyShard, r.id))
}

// The race detector would notice if two workers ran a group at the same time.
func TestMovesBetweenStepWorkersLoseNoWrites(t *testing.T) {
	c := newTestCluster(t, 3, nil)
	shards := []uint64{busyShard, quietShard + 1}
	for _, shard := range shards {
		c.group(shard, 3)
	}
	var movers sync.WaitGroup
	var stop atomic.Bool
	var moves atomic.Int64
	defer movers.Wait()
	defer stop.Store(true)
	for _, n := range c.nodes {
		// The host itself moves nothing, because there are no large writes.
		movers.Go(func() {
			for i := 0; !stop.Load(); i++ {
				n.host.largeWriters.move(shards[i%3:])
				moves.Add(1)
			}
		})
	}
	var want []string
	for len(want) < 100 || moves.Load() < 300 {
		want = append(want, fmt.Sprint(len(want)))
		for _, shard := range shards {
			c.propose(shard, want[len(want)-1])
		}
	}
	for _, shard := range shards {
		c.converged(shard, want, c.nodes...)
	}
}
