package multiraft

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/multiraft/inside"
	"github.com/kvd-io/kvd/multiraft/peer"
)

// Fast failover
//
// Followers need one to two election timeouts to tell a failed leader from a slow one. But when a
// process exits, its connections close immediately. So if a member has lost all Raft connections to
// another member and cannot reconnect, it expires the election timers of its replicas whose leader
// was on that member. It does the same once a member has been silent for an election timeout, as a
// frozen process or a dead machine is (see silence).
//
//   - Safety does not depend on when elections happen. Read leases limit what a former owner can
//     still serve (package shard/ownership).
//   - A live leader that a quorum can reach is not deposed. A follower whose timer has expired
//     requests pre-votes, and only members that have also lost the leader's member grant them
//     (allowFailoverVotes in package filter). Without pre-votes, fast failover is therefore
//     disabled.
//   - The remaining voters campaign one after another, in the order of their member IDs. So they do
//     not split the vote, and a replica with an outdated log does not block the others. In all
//     groups of a cluster the same member campaigns first, which keeps the sequencer and the shards
//     together. For different tenants, different members campaign first.
//   - No replica campaigns while votes may be in flight, because it would discard them.
//   - After an election timeout, Raft's own timers take over.
//
// Only Raft's own timers replace a leader whose member still sends anything, such as pings, unless
// that member reports a hung disk.

const (
	// redialDivisor sets how long a member may take to reconnect before fast failover starts: the
	// election timeout divided by this number.
	redialDivisor = 20
	// failoverTurns is the number of time slots into which fast failover divides one election
	// timeout. In each slot, one voter of each group may campaign.
	failoverTurns = 8
)

// failover starts elections in the groups whose leader's member is unreachable.
type failover struct {
	h       *Host
	wake    chan struct{}
	silence silence

	mu struct {
		sync.Mutex
		// suspects holds the outages that the run loop has not taken over yet, by member.
		suspects map[uint64]*outage
	}
}

// outage tracks the failover from one unreachable member: the elections in the Raft groups whose
// leader was on that member.
type outage struct {
	// silent is set if the member is still connected, but sends nothing.
	silent bool
	turn   int
	next   time.Time
	groups []orphan
}

// orphan is a local voter whose leader is on the unreachable member.
type orphan struct {
	shard, replica, leader uint64
	// term is the lost leader's term.
	term uint64
	// position is the local replica's index among the group's voters other than the lost leader,
	// sorted by member ID. voters is the number of those voters. Unreachable voters count too, so
	// that all members compute the same order.
	position, voters int
}

func newFailover(h *Host) *failover {
	f := &failover{h: h, wake: make(chan struct{}, 1)}
	f.silence.h, f.silence.reported = h, make(map[uint64]bool)
	f.mu.suspects = make(map[uint64]*outage)
	return f
}

// connectionLost is called by the mesh when a raft connection has closed. It does not block.
func (f *failover) connectionLost(member uint64) {
	f.suspect(member, &outage{next: time.Now().Add(f.h.cfg.Election / redialDivisor)})
}

// checkSilence is called by the clock at each tick. It does not block.
func (f *failover) checkSilence() {
	f.silence.reportDiskStall()
	f.silence.tick(func(member uint64, left time.Duration) {
		f.suspect(member, &outage{silent: true, next: time.Now().Add(left)})
	})
}

// suspect starts an outage, unless the member has recovered by the outage's first time slot.
func (f *failover) suspect(member uint64, o *outage) {
	if !f.h.cfg.PreVote {
		return
	}
	f.mu.Lock()
	addOutage(f.mu.suspects, member, o)
	f.mu.Unlock()
	syncutil.Wake(f.wake)
}

// addOutage keeps one outage per member. A lost connection takes precedence over silence, because
// it affects more groups.
func addOutage(outages map[uint64]*outage, member uint64, o *outage) {
	if known := outages[member]; known == nil || known.silent {
		outages[member] = o
	}
}

// lasts reports whether a member is still unreachable or silent.
func (f *failover) lasts(member uint64, o *outage) bool {
	if o.silent {
		return f.silence.timedOut(member)
	}
	return f.h.cfg.Mesh.Lost(member, peer.ChannelRaft)
}

func (f *failover) run() {
	outages := make(map[uint64]*outage)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-f.h.ctx.Done():
			return
		case <-f.wake:
		case <-timer.C:
		}
		now := time.Now()
		f.mu.Lock()
		for member, o := range f.mu.suspects {
			addOutage(outages, member, o)
		}
		clear(f.mu.suspects)
		f.mu.Unlock()
		var next time.Time
		for member, o := range outages {
			if !o.next.After(now) {
				if o.turn == failoverTurns || !f.lasts(member, o) || !f.takeTurn(member, o) {
					delete(outages, member)
					continue
				}
				o.turn, o.next = o.turn+1, now.Add(f.h.cfg.Election/failoverTurns)
			}
			if next.IsZero() || o.next.Before(next) {
				next = o.next
			}
		}
		if !next.IsZero() {
			timer.Reset(next.Sub(now))
		}
	}
}

// takeTurn runs one time slot of the failover from an unreachable member. It starts an election in
// each leaderless group in which the local replica is the next voter to campaign. It returns false
// once all groups have new leaders.
func (f *failover) takeTurn(member uint64, a *outage) bool {
	if a.turn == 0 {
		a.groups = f.orphans(member)
		if a.silent {
			a.groups = slices.DeleteFunc(a.groups, func(o orphan) bool { return f.silence.exempts(o.shard) })
		}
	}
	var ticks []raftpb.Message
	pending := a.groups[:0]
	for _, o := range a.groups {
		r := f.h.replica(o.shard)
		if leader, _, known := f.h.Leader(o.shard); (known && leader != o.leader) || r == nil || r.id != o.replica {
			continue
		}
		pending = append(pending, o)
		if (a.turn+int(clusterOf(o.shard)))%o.voters == o.position && !r.electing(r.leader.Load(), o.term) {
			ticks = append(ticks, r.timeoutTicks()...)
		}
	}
	a.groups = pending
	if len(ticks) > 0 {
		// The error is ignored, because inject fails only while the host is closing.
		_ = f.h.transport.inject(ticks...)
	}
	return len(pending) > 0
}

// timeoutTicks returns enough ticks to expire the replica's election timer.
func (r *replica) timeoutTicks() []raftpb.Message {
	in := r.inside.Load()
	if in == nil {
		return nil
	}
	asleep := in.Asleep.Load() // load before the clock's ticks, so that the difference cannot be negative
	return inside.Ticks(r.shard, r.id, r.host.clock.ticks.Load()-asleep, int(2*r.host.cfg.electionTicks()-1))
}

// orphans lists the local voters whose leader is on the given member.
func (f *failover) orphans(member uint64) []orphan {
	groups := f.h.groups()
	var all []orphan
	gone, here := address(member), address(f.h.cfg.MemberID)
	for i := range groups {
		g := &groups[i]
		leader, term, known := f.h.Leader(g.ShardID)
		// Skip the group unless the local replica is a voter and the leader is on the unreachable
		// member. A replica that is still joining, or was removed, does not find itself in
		// g.Replicas, which is the membership that it has applied.
		if _, votes := g.Replicas[g.ReplicaID]; !votes || !known || g.Replicas[leader] != gone {
			continue
		}
		o := orphan{shard: g.ShardID, replica: g.ReplicaID, leader: leader, term: term, voters: len(g.Replicas) - 1}
		for _, addr := range g.Replicas {
			// Count the remaining voters with a lower member ID. Comparing addresses is enough,
			// because an address contains the member ID with a fixed number of digits.
			if addr != gone && addr < here {
				o.position++
			}
		}
		all = append(all, o)
	}
	return all
}

// A frozen process or a dead machine closes no connections. Raft's own timers would need up to 2.6
// election timeouts to replace its leaders: each group has a random timeout, the slowest group
// decides, and replayed heartbeats restart the timers. So fast failover also starts once a member
// has sent nothing at all for one election timeout.
//
//   - No election starts earlier than the election timeout permits.
//   - A member that is only overloaded still sends pings, and keeps its leaders as long as before.
//   - The pings of a member whose disk hangs prove nothing. Such a member says so, and then only
//     its Raft messages count.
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
	// diskStalls maps a member to this host's uptime at its last report of a hung disk.
	// sendDiskStall sends this host's reports.
	diskStalls    sync.Map
	sendDiskStall atomic.Pointer[func(to uint64)]
}

// ReportDiskStalls makes the host call send for the other voters of its groups, at each tick while
// its disk hangs. send must not block, and its receiver must call DiskStalledAt.
func (h *Host) ReportDiskStalls(send func(to uint64)) { h.failover.silence.sendDiskStall.Store(&send) }

// DiskStalledAt records another member's report that its disk hangs. It does not block.
func (h *Host) DiskStalledAt(member uint64) { h.failover.silence.diskStalls.Store(member, h.uptime()) }

// reportDiskStall begins early enough for the reports to arrive before the silence times out.
func (s *silence) reportDiskStall() {
	if send := s.sendDiskStall.Load(); send != nil && s.h.DiskStall() >= s.timeout()/2 {
		for _, member := range *s.h.neighbors.members.Load() {
			(*send)(member)
		}
	}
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
	silent := s.h.cfg.Mesh.Silence(member)
	if at, ok := s.diskStalls.Load(member); ok && now-at.(time.Duration) <= 2*s.h.cfg.tick() {
		silent = time.Since(s.h.HeardFrom(member))
	}
	return min(silent, now-time.Duration(s.resumed.Load()))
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

// exempts reports whether a tenant's group keeps its silent leader until the connections close. No
// client waits for a group that is asleep, and an overloaded host must avoid mass elections.
func (s *silence) exempts(shard uint64) bool {
	return clusterOf(shard) != 0 && (s.h.Sleeps(shard) || s.h.Overloaded())
}
