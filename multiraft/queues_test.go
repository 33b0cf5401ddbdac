package multiraft

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/inside"
)

func TestBurstOfMembershipReadsDoesNotOverflowReadQueue(t *testing.T) {
	c := newTestCluster(t, 3, nil)
	for _, shard := range []uint64{2, tenantShard(1)} {
		c.group(shard, 3)
		leader, ctx := c.propose(shard, "first"), c.ctx()
		var readers sync.WaitGroup
		errs := make([]error, 20*inside.ShortQueue)
		for i := range errs {
			readers.Go(func() { _, errs[i] = leader.host.Membership(ctx, shard) })
		}
		readers.Wait()
		for _, err := range errs {
			require.NoError(t, err)
		}
	}
}
