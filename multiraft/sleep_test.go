package multiraft

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/quiesce"
)

// sleepers is a tenant's group on three members. clients controls whether each member has clients.
type sleepers struct {
	*cluster
	shard   uint64
	clients [3]atomic.Bool
}

func newSleepers(t *testing.T) *sleepers {
	s := &sleepers{shard: tenantShard(1)}
	s.cluster = newTestCluster(t, 3, func(cfg *Config) { cfg.Heartbeat, cfg.Election = 40*time.Millisecond, 400*time.Millisecond })
	for i, n := range s.nodes {
		unattended := func() bool { return !s.clients[i].Load() }
		n.run(ReplicaConfig{Shard: s.shard, Initial: map[uint64]uint64{1: 1, 2: 2, 3: 3}, Unattended: unattended})
	}
	return s
}

func (s *sleepers) asleep() (count int) {
	for _, n := range s.nodes {
		if n.host.Sleeps(s.shard) {
			count++
		}
	}
	return count
}

// await waits until all replicas are asleep, and returns the leader.
func (s *sleepers) await() *testNode {
	s.t.Helper()
	eventually(s.t, "all sleep", func() bool { return s.asleep() == len(s.nodes) })
	leader, _, _ := s.nodes[0].host.Leader(s.shard)
	return s.nodes[leader-1]
}

// awaitFarHeartbeat waits until the replica is between two heartbeats of its sleeping group: the
// last heartbeat has already been replayed, and the next one is still far off.
func (s *sleepers) awaitFarHeartbeat(r *replica) {
	s.t.Helper()
	eventually(s.t, "the next heartbeat is far", func() bool { return r.host.clock.ticks.Load()-r.quiescence.LastHeard() == 4 })
}

func TestClientConnectionWakesSleepingRaftGroup(t *testing.T) {
	s := newSleepers(t)
	for _, away := range []uint64{0, 1} { // at the leader, and at a follower
		at := (s.await().id - 1 + away) % 3
		host := s.nodes[at].host
		r := host.replica(s.shard)
		before := r.leader.Load()
		s.awaitFarHeartbeat(r)
		s.clients[at].Store(true)
		eventually(t, "all are awake", func() bool { return s.asleep() == 0 })
		never(t, "a replica sleeps", 4*host.cfg.Election, func() bool { return s.asleep() > 0 })
		require.Same(t, before, r.leader.Load(), "it has never missed its leader")
		s.clients[at].Store(false)
	}
}

// A sleeping follower that misses a heartbeat wakes the leader instead of starting an election.
func TestMissedHeartbeatWakesSleepingGroup(t *testing.T) {
	s := newSleepers(t)
	h := s.nodes[s.await().id%3].host
	r := h.replica(s.shard)
	before := r.leader.Load()
	s.awaitFarHeartbeat(r)
	r.quiescence.Received(&raftpb.Message{Type: raftpb.Heartbeat, LogIndex: quiesce.SleepMark}, 0) // backdate the last heartbeat
	eventually(t, "all are awake", func() bool { return s.asleep() == 0 })
	require.Same(t, before, r.leader.Load(), "it has never missed its leader")
}

// If a sleeping leader stops, the group elects another, and stays awake while that replica is
// missing.
func TestSleepingGroupReplacesStoppedLeader(t *testing.T) {
	s := newSleepers(t)
	leader := s.await()
	require.NoError(t, leader.host.StopReplica(s.ctx(), s.shard, leader.id))
	require.NotEqual(t, leader.id, s.propose(s.shard, "silent").id)
	never(t, "a replica sleeps", 4*leader.host.cfg.Election, func() bool { return s.asleep() > 0 })
}

func TestRequestDoesNotTimeOutEarlyAfterReplicaWakesFromQuiescence(t *testing.T) {
	s := newSleepers(t)
	leader := s.await()
	h := s.nodes[leader.id%3].host
	r, timeout := h.replica(s.shard), 3*h.cfg.Election
	eventually(t, "it has slept for longer than a request may take", func() bool {
		return r.inside.Load().Asleep.Load() > 4*h.cfg.electionTicks()
	})
	require.NoError(t, leader.host.StopReplica(s.ctx(), s.shard, leader.id)) // so that the read gets no response
	began := time.Now()
	rs, err := h.nh.ReadIndex(s.shard, timeout)
	require.NoError(t, err)
	r.quiescence.Activate(h.clock.ticks.Load())
	<-rs.AppliedC()
	require.Greater(t, time.Since(began), timeout/4)
}
