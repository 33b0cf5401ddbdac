package multiraft

import (
	"sync/atomic"

	"github.com/lni/dragonboat/v4/raftpb"
)

// Groups at rest still have heartbeats, so that a lost leader is replaced within two seconds.
// Without clients nobody waits for that. So a group that rests goes to sleep once none of its
// members has clients: its leader gets a fifth of the ticks of rest, its followers none.
//
//   - Safety: as for rest.
//   - All agree to it. A follower that is willing marks its answers to heartbeats. A leader that is
//     willing, and has such an answer to each of its last heartbeats, marks the next ones: another
//     one will be long in coming. Builds that know no marks overlook them and make none, so their
//     groups stay awake; so do those with a replica that does not answer.
//   - News ends it, as it ends rest. So does a client, at any member: a follower answers its last
//     heartbeat once more, without the mark.
//   - A follower that has heard nothing for longer than it was told does the same, so that one
//     lost heartbeat deposes nobody, and has all ticks again. A leader that stands still is
//     replaced three seconds later than otherwise; one whose process has ended at once.

const (
	// sleepBeats is how many times as long heartbeats lie apart as at rest.
	sleepBeats = 5
	// sleepMark is in the LogIndex of a heartbeat or its answer, which raft does not use.
	sleepMark = 1
)

// sleep is what tells whether a replica sleeps.
type sleep struct {
	// unattended is that of ReplicaConfig.
	unattended func() bool
	// willing: it rests, and its member has no clients. said: the leader's heartbeats are marked.
	willing, said atomic.Bool
	// asked and agreed have a bit for each follower that was sent a heartbeat since the leader's
	// last tick, and that has marked its answer.
	asked, agreed atomic.Uint64
}

func bitOf(replica uint64) uint64 { return 1 << (replica % 64) }

// mark puts the marks on what is about to be sent.
func (h *Host) mark(all []raftpb.Message) {
	for i := range all {
		m := &all[i]
		if clusterOf(m.ShardID) == 0 || !plainBeat(m) {
			continue
		}
		r := h.replica(m.ShardID)
		if r == nil {
			continue
		}
		marks := r.sleep.willing.Load()
		if m.Type == raftpb.Heartbeat {
			r.sleep.asked.Or(bitOf(m.To))
			marks = r.sleep.said.Load()
		}
		if marks {
			m.LogIndex = sleepMark
		}
	}
}

// hear takes in a plain heartbeat, or an answer to one, and tells whether that ends the sleep.
func (s *sleep) hear(m *raftpb.Message) (ends bool) {
	marked := m.LogIndex == sleepMark
	if marked && m.Type == raftpb.HeartbeatResp {
		s.agreed.Or(bitOf(m.From))
		return false
	}
	return s.said.Swap(marked) && !marked
}

// consider is called at each strike, and tells whether the replica is willing. One that is not
// sleeps no longer.
func (s *sleep) consider(rests bool) (willing bool) {
	willing = rests && s.unattended != nil && s.unattended()
	if s.willing.Store(willing); !willing {
		s.said.Store(false)
	}
	return willing
}

// sleepOn counts a strike that the replica sleeps through, and returns its pace.
func (r *replica) sleepOn(l *leadership, beat uint64) (every uint64) {
	r.inside.Load().Asleep.Add(1)
	if l.Leader == r.id {
		return sleepBeats * beat
	}
	return 0
}

// decide is called before a leader is given a tick.
func (s *sleep) decide() {
	asked, agreed := s.asked.Swap(0), s.agreed.Swap(0)
	s.said.Store(s.willing.Load() && asked != 0 && asked == agreed)
}

// Sleeps tells whether the local replica of a shard does.
func (h *Host) Sleeps(shard uint64) bool {
	r := h.replica(shard)
	return r != nil && r.sleep.said.Load()
}

// rouse has a follower answer the last heartbeat of its leader once more.
func (r *replica) rouse(l *leadership) {
	// Dragonboat refuses nothing but after its end.
	_ = r.host.transport.inject(raftpb.Message{Type: raftpb.Heartbeat, ShardID: r.shard, To: r.id, From: l.Leader, Term: l.Term})
}
