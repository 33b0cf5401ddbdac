package multiraft

import (
	"sync/atomic"
	"time"
)

// A frozen process or a dead machine closes no connections. Raft's own timers would need up to 2.6
// election timeouts to replace its leaders: each group has a random timeout, the slowest group
// decides, and replayed heartbeats restart the timers. So fast failover also starts once a member
// has sent nothing at all for one election timeout.
//
//   - No election starts earlier than the election timeout permits.
//   - A member that is only overloaded still sends pings, and keeps its leaders as long as before.
//   - Silence counts only while this member's own clock ticks on time. After a local stall, the
//     other member's messages may be waiting to be read.

// minSilence is twice the longest interval at which a healthy member is heard. With a shorter
// election timeout, Raft's own timers come first.
const minSilence = time.Second

// silence measures how long the voters of the local groups have been silent.
type silence struct {
	h *Host
	// ticked is the host's uptime at the last tick, and resumed at the last tick that was late.
	ticked, resumed atomic.Int64
	// reported holds the members whose current silence tick has reported. Only the clock uses it.
	reported map[uint64]bool
}

func (s *silence) timeout() time.Duration { return max(s.h.cfg.Election, minSilence) }

// stalled reports whether this host has missed a tick.
func (s *silence) stalled(now time.Duration) bool {
	return now-time.Duration(s.ticked.Load()) > 2*s.h.cfg.tick()
}

// of returns how long this host has listened to a member without hearing anything.
func (s *silence) of(member uint64) time.Duration {
	now := s.h.uptime()
	if s.stalled(now) {
		return 0
	}
	return min(s.h.cfg.Mesh.Silence(member), now-time.Duration(s.resumed.Load()))
}

// tick reports each member whose silence reaches the timeout before the next tick, once, with the
// time that is left.
func (s *silence) tick(report func(member uint64, left time.Duration)) {
	now := s.h.uptime()
	if s.stalled(now) {
		s.resumed.Store(int64(now))
	}
	s.ticked.Store(int64(now))
	for _, member := range *s.h.neighbors.members.Load() {
		if left := s.timeout() - s.of(member); left > s.h.cfg.tick() {
			delete(s.reported, member)
		} else if !s.reported[member] {
			s.reported[member] = true
			report(member, left)
		}
	}
}

// timedOut reports whether the groups that a member leads should elect new leaders.
func (s *silence) timedOut(member uint64) bool { return s.of(member) >= s.timeout() }

// permitsVotes reports whether the local replicas may vote for a successor of a member's leaders.
// That begins a little before the timeout, because the candidate may have heard the member's last
// message earlier than this host.
func (s *silence) permitsVotes(member uint64) bool { return s.of(member) >= s.timeout()*3/4 }

// spares reports whether a tenant's group keeps its silent leader until the connections close. No
// client waits for a group that is asleep, and an overloaded host must avoid mass elections.
func (s *silence) spares(shard uint64) bool {
	return clusterOf(shard) != 0 && (s.h.Sleeps(shard) || s.h.Strained())
}
