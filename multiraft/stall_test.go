package multiraft

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLeaderIsReplacedIfItsStoresHangWhileItsLogWorks(t *testing.T) {
	var stall atomic.Int64
	c := newTestCluster(t, 3, func(cfg *Config) {
		if cfg.MemberID == 1 {
			cfg.StoreStall = func() time.Duration { return time.Duration(stall.Load()) }
		}
	})
	hung, initial := c.nodes[0], map[uint64]uint64{1: 1, 2: 2, 3: 3}
	var hold sync.Mutex
	held := heldMachine{&memory{disk: &disk{t.TempDir() + "/machine"}}, &hold}
	require.NoError(t, hung.host.StartReplica(ReplicaConfig{Shard: 1, Replica: 1, Initial: initial}, func() StateMachine { return held }))
	for _, n := range c.nodes[1:] {
		n.run(ReplicaConfig{Shard: 1, Replica: n.id, Initial: initial})
	}
	c.lead(1, hung, 1)

	hold.Lock()
	defer hold.Unlock()
	stall.Store(int64(time.Hour))
	eventually(t, "another replica leads", func() bool {
		// The error is ignored, because any one proposal is enough to block applying.
		_, _ = hung.host.Propose(1, []byte("blocks"))
		leader, _, known := c.nodes[1].host.Leader(1)
		return known && leader != 1
	})
}
