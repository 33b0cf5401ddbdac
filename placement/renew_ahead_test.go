package placement

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/sequencer"
)

func TestLeaseStaysValidAfterWritesButNotAfterReads(t *testing.T) {
	bubble(t, 3, ReadLease, func(t *testing.T, c *cluster, ctx context.Context) {
		validAfter := func(pause time.Duration) bool {
			time.Sleep(pause)
			synctest.Wait()
			_, ok := c.node(1).TryCurrent()
			return ok
		}
		c.log.lead(1)
		c.current(ctx, 1)
		require.False(t, validAfter(time.Second))
		c.current(ctx, 1)
		c.allocate(ctx, 2, 1)
		require.True(t, validAfter(renewAheadPeriod-time.Second))
		require.False(t, validAfter(2*time.Second))
	})
}

func TestRenewalsBetweenWritesNeedFreeSlot(t *testing.T) {
	bubble(t, 3, ReadLease, func(t *testing.T, c *cluster, ctx context.Context) {
		c.log.lead(1)
		c.allocate(ctx, 1, 1)
		first := aheadRenewals{seq: c.node(1).sequencing.seq, slots: make(chan struct{}, 1)}
		second := first
		require.True(t, first.due())
		require.False(t, second.due())
		time.Sleep(renewAheadPeriod)
		require.False(t, first.due())
		c.allocate(ctx, 1, 1)
		require.True(t, second.due())
	})
}

func TestLocalClockIsUnavailableUntilSequencerServes(t *testing.T) {
	bubble(t, 3, ReadLease, func(t *testing.T, c *cluster, ctx context.Context) {
		c.log.lead(1)
		c.current(ctx, 1)
		c.log.lead(2)
		n := c.node(2)
		require.Eventually(t, func() bool {
			_, phase := n.sequencing.seq.WaitOut(n.View().Ownership.Epoch)
			return phase == sequencer.Claimed
		}, time.Minute, time.Millisecond)
		_, ok := n.LocalClock()
		require.False(t, ok)
		c.current(ctx, 2)
		_, ok = n.LocalClock()
		require.True(t, ok)
	})
}
