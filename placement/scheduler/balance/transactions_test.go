package balance

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestShardsWithCrossShardTransactionsKeepOwnersOnOneMember(t *testing.T) {
	c, b := newCluster(3, defaults), New()
	c.Members[0].CPU, c.Members[1].CPU, c.Members[2].CPU = 0.95, 0.1, 0.1
	for range 6 {
		c.add(1, 10, 400)
	}
	setRate := func(rate float64) {
		for i := range c.Shards {
			c.Shards[i].CrossShard = rate
		}
	}
	setRate(100)
	require.Empty(t, c.run(b, 5*time.Minute), "the sequencer's member is overloaded, but separate owners would cost more")

	// A low rate of cross-shard transactions, such as expiring leases cause, does not keep the
	// owners together.
	setRate(2)
	require.Empty(t, c.run(b, transactionalFor-time.Minute), "a pause between two bursts")
	require.NotEmpty(t, c.run(b, 2*time.Minute))

	setRate(100)
	c.Shards[5].Owner, c.Shards[5].Preferred, c.Shards[5].Automatic = 3, 3, false
	c.run(b, 5*time.Minute)
	for _, s := range c.Shards[:5] {
		require.EqualValues(t, 1, s.Owner, "shard %d has returned", s.ID)
	}
	require.EqualValues(t, 3, c.Shards[5].Owner, "an operator's choice stays")
	require.Empty(t, c.run(b, time.Hour))
}

func TestSequencerKeepsReplicasOfShardsWithCrossShardTransactions(t *testing.T) {
	c, b := newCluster(3, defaults), New()
	for range 2 {
		c.add(1, 10, 400)
	}
	used, other := c.Shards[0].ID, c.Shards[1].ID
	c.Shards[0].CrossShard = 100
	c.run(b, time.Minute)
	c.Shards[0].CrossShard = 0
	c.run(b, time.Minute)
	held := b.Held(c.Observation)
	require.True(t, held.Has(used, c.Sequencer))
	require.False(t, held.Has(used, 2), "the other replicas still move to new members")
	require.False(t, held.Has(other, c.Sequencer))

	spread := c.Observation
	spread.Settings.OwnersFollow = false
	require.Empty(t, b.Held(spread))

	c.run(b, transactionalFor)
	require.Empty(t, b.Held(c.Observation))
}
