package multiraft

import (
	"sync"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/inside"
)

// Followers take their leader for lost after one to two election timeouts without a heartbeat. That
// is what it takes to tell a lost member from a slow one, and far longer than it takes to see that
// a process has ended: its connections end with it, and it answers no more. So a member that has
// lost every connection with another one, and gets none back for a moment, lets the time of its
// followers of that one run out at once.
//
//   - Safety: none rests on when elections are held, or on heartbeats. What a former owner may
//     still answer is bounded by read leases (package shard/ownership).
//   - A leader that lives keeps its place as long as a majority of its group sees it. Followers
//     whose time has run out ask for pre-votes, which raft refuses while it hears of a leader; only
//     members that have lost the leader's member as well make an exception (see orphaned). So none
//     of this is done without pre-votes.
//   - Those that are left take turns, in the order of their members, so that two candidates do not
//     take each other's votes, and a replica whose log is behind does not hold up one that may win.
//     All groups of a member begin with the same one: that is where the sequencer and its shards
//     want to be together. Those of another cluster, whose number is the upper half of their ids,
//     begin with another one.
//   - Nobody is made to stand while the votes of an election may be on their way: the candidate
//     would lose them, and the term rise at each turn.
//   - After an election timeout raft goes on by itself.
//
// A member that stands still, or whose machine is gone without a word, ends no connection: there
// raft's own time has to run out. See ties for that.

const (
	// successionGrace is how long a member may be without connections before it counts as lost, as
	// a part of the election timeout: long enough to dial it again. successionTurn is how long each
	// successor has to be elected.
	successionGrace = 20
	successionTurn  = 8
)

// succession has the groups of lost members elect others.
type succession struct {
	h    *Host
	wake chan struct{}
	// lost tells whether there is no connection with a member.
	lost func(member uint64) bool

	mu struct {
		sync.Mutex
		// noticed are members with which a connection has ended.
		noticed map[uint64]struct{}
	}
}

// absence is what succession knows of one member.
type absence struct {
	turn   int
	next   time.Time
	groups []orphan
}

// orphan is a group that a lost member led, as a local replica sees it.
type orphan struct {
	shard, replica, leader uint64
	// term is the lost leader's.
	term uint64
	// place is the local replica's among the voters that are left, of whom there are so many,
	// whether they can be reached or not: all must count alike.
	place, voters int
}

func newSuccession(h *Host) *succession {
	s := &succession{h: h, wake: make(chan struct{}, 1), lost: h.transport.lost}
	s.mu.noticed = make(map[uint64]struct{})
	return s
}

// notice tells that a connection with a member has ended. It does not block.
func (s *succession) notice(member uint64) {
	if !s.h.cfg.PreVote {
		return
	}
	s.mu.Lock()
	s.mu.noticed[member] = struct{}{}
	s.mu.Unlock()
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

func (s *succession) run() {
	absent := make(map[uint64]*absence)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-s.h.ctx.Done():
			return
		case <-s.wake:
		case <-timer.C:
		}
		now := time.Now()
		s.mu.Lock()
		for member := range s.mu.noticed {
			if absent[member] == nil {
				absent[member] = &absence{next: now.Add(s.h.cfg.Election / successionGrace)}
			}
		}
		clear(s.mu.noticed)
		s.mu.Unlock()
		wait := time.Duration(-1)
		for member, a := range absent {
			if left := a.next.Sub(now); left > 0 {
				wait = shorter(wait, left)
				continue
			}
			if a.turn == successionTurn || !s.lost(member) || !s.take(member, a) {
				delete(absent, member)
				continue
			}
			turn := s.h.cfg.Election / successionTurn
			a.turn, a.next = a.turn+1, now.Add(turn)
			wait = shorter(wait, turn)
		}
		if wait >= 0 {
			timer.Reset(wait)
		}
	}
}

// shorter is the shorter one of two waits, of which a may be none yet.
func shorter(a, b time.Duration) time.Duration {
	if a < 0 {
		return b
	}
	return min(a, b)
}

// take lets those groups of a lost member run for election whose turn it is here. It is false once
// all of them have other leaders.
func (s *succession) take(member uint64, a *absence) bool {
	if a.turn == 0 {
		a.groups = s.orphans(member)
	}
	var ticks []raftpb.Message
	rest := a.groups[:0]
	for _, o := range a.groups {
		r := s.h.replica(o.shard)
		if leader, _, known := s.h.Leader(o.shard); (known && leader != o.leader) || r == nil || r.id != o.replica {
			continue
		}
		rest = append(rest, o)
		if (a.turn+int(clusterOf(o.shard)))%o.voters == o.place && !r.electing(r.leader.Load(), o.term) {
			ticks = append(ticks, r.runOut()...)
		}
	}
	a.groups = rest
	if len(ticks) > 0 {
		// Dragonboat refuses nothing but after its end.
		_ = s.h.transport.inject(ticks...)
	}
	return len(rest) > 0
}

// runOut returns the ticks after which any election timeout of the replica is over.
func (r *replica) runOut() []raftpb.Message {
	in := r.inside.Load()
	if in == nil {
		return nil
	}
	asleep := in.Asleep.Load() // first, for it never exceeds the strikes
	return inside.Ticks(r.shard, r.id, r.host.clock.strikes.Load()-asleep, int(2*r.host.cfg.electionTicks()-1))
}

// orphans lists the groups that a lost member leads in the eyes of local voters.
func (s *succession) orphans(member uint64) []orphan {
	if s.h.enter() != nil {
		return nil
	}
	info := s.h.nh.GetNodeHostInfo(dragonboat.NodeHostInfoOption{SkipLogInfo: true})
	s.h.leave()
	if info == nil {
		return nil
	}
	var all []orphan
	gone, here := address(member), address(s.h.cfg.MemberID)
	for i := range info.ShardInfoList {
		g := &info.ShardInfoList[i]
		leader, term, known := s.h.Leader(g.ShardID)
		if g.Pending || g.IsNonVoting || !known || g.Replicas[leader] != gone {
			continue
		}
		o := orphan{shard: g.ShardID, replica: g.ReplicaID, leader: leader, term: term, voters: len(g.Replicas) - 1}
		for _, addr := range g.Replicas {
			// Addresses are of one length, so their order is that of the members.
			if addr != gone && addr < here {
				o.place++
			}
		}
		all = append(all, o)
	}
	return all
}

// orphaned tells whether the local replica of a shard follows a leader whose member is lost. Then a
// vote for another one needs no patience.
func (s *succession) orphaned(shard uint64) bool {
	leader, _, known := s.h.Leader(shard)
	if !known {
		return false
	}
	member, known := s.h.transport.sender(shard, leader)
	return known && s.lost(member)
}
