package multiraft

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/inside"
)

func TestPaceOfSleep(t *testing.T) {
	const now, election = 100, 5
	for name, c := range map[string]struct {
		leader, heard, news, every uint64
		clients, sleeps            bool
	}{
		"a leader":               {leader: 1, heard: now - 18, every: 15, sleeps: true},
		"a follower":             {leader: 2, heard: now - 18, every: 0, sleeps: true},
		"a leader that is alone": {leader: 1, heard: now - 19, every: 1},
		"with news":              {leader: 2, heard: now, news: now - 10, every: 1},
		"a leader with clients":  {leader: 1, heard: now, clients: true, every: 1},
	} {
		r := &replica{host: &Host{cfg: Config{PreVote: true}}, shard: further(1), id: 1}
		r.inside.Store(&inside.Replica{})
		r.leader.Store(&leadership{LeaderEvent: LeaderEvent{Leader: c.leader}})
		r.elected.Store(true)
		r.rest.rests, r.sleep.unattended = true, func() bool { return !c.clients }
		r.rest.heard.Store(c.heard)
		r.rest.news.Store(c.news)
		r.sleep.said.Store(true)
		require.Equal(t, c.every, r.pace(now, election, false), name)
		require.Equal(t, c.sleeps, r.sleep.said.Load(), name)
		require.Equal(t, c.sleeps, r.inside.Load().Asleep.Load() == 1, name)
	}
}

func TestAllAgreeToSleep(t *testing.T) {
	var s sleep
	s.willing.Store(true)
	round := func(answers ...raftpb.Message) bool {
		s.asked.Store(bitOf(2) | bitOf(3))
		for i := range answers {
			answers[i].Type = raftpb.HeartbeatResp
			s.hear(&answers[i])
		}
		s.decide()
		return s.said.Load()
	}
	two, three := raftpb.Message{From: 2, LogIndex: sleepMark}, raftpb.Message{From: 3, LogIndex: sleepMark}
	require.True(t, round(two, three))
	require.False(t, round(two, two), "one does not answer")
	require.False(t, round(two, raftpb.Message{From: 3}), "one has clients, or knows no marks")
	s.willing.Store(false)
	require.False(t, round(two, three), "the leader has clients")
}

// sleepers are a group on three members, whose clients come and go.
type sleepers struct {
	*cluster
	shard   uint64
	clients [3]atomic.Bool
}

func newSleepers(t *testing.T) *sleepers {
	s := &sleepers{shard: further(1)}
	s.cluster = newTestCluster(t, 3, func(cfg *Config) { cfg.Heartbeat, cfg.Election = 40*time.Millisecond, 400*time.Millisecond })
	for i, n := range s.nodes {
		n.run(ReplicaConfig{Shard: s.shard, Initial: map[uint64]uint64{1: 1, 2: 2, 3: 3}, Unattended: func() bool { return !s.clients[i].Load() }})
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

// await returns the leader once all sleep.
func (s *sleepers) await() *testNode {
	s.t.Helper()
	eventually(s.t, "all sleep", func() bool { return s.asleep() == len(s.nodes) })
	leader, _, _ := s.nodes[0].host.Leader(s.shard)
	return s.nodes[leader-1]
}

// awaitFarHeartbeat returns when the last one has been repeated, and the next one is far.
func (s *sleepers) awaitFarHeartbeat(r *replica) {
	s.t.Helper()
	eventually(s.t, "the next heartbeat is far", func() bool { return r.host.clock.strikes.Load()-r.rest.heard.Load() == 2*silenceBeats })
}

func TestClientsWakeAGroup(t *testing.T) {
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

// TestAHeartbeatIsLostInSleep: a follower that misses one wakes its leader.
func TestAHeartbeatIsLostInSleep(t *testing.T) {
	s := newSleepers(t)
	h := s.nodes[s.await().id%3].host
	r := h.replica(s.shard)
	before := r.leader.Load()
	s.awaitFarHeartbeat(r)
	r.rest.heard.Store(0)
	eventually(t, "all are awake", func() bool { return s.asleep() == 0 })
	require.Same(t, before, r.leader.Load(), "it has never missed its leader")
}

// TestALeaderFallsSilentInItsSleep: the group elects another one, and stays awake without it.
func TestALeaderFallsSilentInItsSleep(t *testing.T) {
	s := newSleepers(t)
	leader := s.await()
	require.NoError(t, leader.host.StopReplica(s.ctx(), s.shard, leader.id))
	require.NotEqual(t, leader.id, s.propose(s.shard, "silent").id)
	never(t, "a replica sleeps", 4*leader.host.cfg.Election, func() bool { return s.asleep() > 0 })
}

func TestSleepIsNoTimeForRequests(t *testing.T) {
	s := newSleepers(t)
	leader := s.await()
	h := s.nodes[leader.id%3].host
	r, patience := h.replica(s.shard), 3*h.cfg.Election
	eventually(t, "it has slept for longer than a request may take", func() bool {
		return r.inside.Load().Asleep.Load() > 4*h.cfg.electionTicks()
	})
	require.NoError(t, leader.host.StopReplica(s.ctx(), s.shard, leader.id)) // so nobody answers
	began := time.Now()
	rs, err := h.nh.ReadIndex(s.shard, patience)
	require.NoError(t, err)
	r.rest.news.Store(h.clock.strikes.Load())
	<-rs.AppliedC()
	require.Greater(t, time.Since(began), patience/4)
}
