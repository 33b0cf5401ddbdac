package multiraft

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// slowElections sets an election timeout of 10 seconds, so that raft's own timers do not fire
// during a test.
func slowElections(cfg *Config) {
	cfg.Heartbeat, cfg.Election = 100*time.Millisecond, 10*time.Second
}

// When a member's process exits, its groups elect new leaders in less than an election timeout.
func TestGroupsFailOverBeforeElectionTimeoutWhenLeaderProcessExits(t *testing.T) {
	const groups = 20
	c := newTestCluster(t, 3, slowElections)
	for shard := uint64(1); shard <= groups; shard++ {
		c.quickGroup(shard, c.nodes[0])
		require.Equal(t, c.nodes[0], c.propose(shard, "before"))
	}
	began := time.Now()
	c.nodes[0].stop()
	for shard := uint64(1); shard <= groups; shard++ {
		c.propose(shard, "after")
	}
	require.Less(t, time.Since(began), 9*time.Second)
	t.Logf("all groups went on after %v", time.Since(began))
}

// A follower cannot depose the leader if no other member has lost its connection to the leader.
func TestOneDisconnectedFollowerCannotDeposeLeader(t *testing.T) {
	c := newTestCluster(t, 3, slowElections)
	c.quickGroup(1, c.nodes[2])
	leader := c.propose(1, "before")
	_, term, _ := leader.host.Leader(1)
	lonely := c.other(leader)
	f := newFailover(lonely.host)
	a := &outage{}
	eventually(t, "it leads in the eyes of the follower", func() bool { return f.takeTurn(leader.id, a) })
	require.Len(t, a.groups, 1)
	require.Equal(t, 2, a.groups[0].voters)
	following := lonely.host.replica(1).leader.Load()
	for a.turn = 1; a.turn <= failoverTurns; a.turn++ {
		f.takeTurn(leader.id, a)
	}
	eventually(t, "it has left its leader to request pre-votes", func() bool {
		// Retry, because raft does not campaign while it has entries to apply.
		f.takeTurn(leader.id, a)
		a.turn++
		return lonely.host.replica(1).leader.Load() != following
	})
	require.Equal(t, leader, c.propose(1, "after"))
	_, now, _ := leader.host.Leader(1)
	require.Equal(t, term, now)
	c.converged(1, []string{"before", "after"}, c.nodes...)
}

// Fast failover must skip a replica that is still joining. Such a replica replays old memberships,
// in which the leader is the only voter and no other replica could take over.
func TestFailoverSkipsAJoiningReplica(t *testing.T) {
	c := newTestCluster(t, 2, slowElections)
	leader, joining := c.nodes[0], c.nodes[1]
	leader.run(ReplicaConfig{Shard: 1, Initial: map[uint64]uint64{1: 1}, QuickFirstElection: true})
	c.propose(1, "first")
	require.NoError(t, leader.host.AddNonVoting(c.ctx(), 1, 2, 2, leader.changeID(1)))

	var hold sync.Mutex
	hold.Lock()
	defer hold.Unlock()
	held := heldMachine{&memory{disk: &disk{t.TempDir() + "/machine"}}, &hold}
	rc := ReplicaConfig{Shard: 1, Replica: 2, Join: true, NonVoting: true}
	require.NoError(t, joining.host.StartReplica(rc, func() StateMachine { return held }))
	eventually(t, "it knows the leader and the first membership", func() bool {
		voters, _ := joining.host.KnownVoters(1)
		_, _, known := joining.host.Leader(1)
		return known && len(voters) == 1
	})
	require.False(t, newFailover(joining.host).takeTurn(leader.id, &outage{}))
}
