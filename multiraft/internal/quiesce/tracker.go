package quiesce

import (
	"sync/atomic"

	"github.com/lni/dragonboat/v4/raftpb"
)

// SleepMark is the LogIndex of a marked heartbeat or response. Raft does not use the field there.
const SleepMark = 1

// Role is a replica's position in its group.
type Role uint8

const (
	// Exempt is a replica that must get every tick.
	Exempt Role = iota
	// Leaderless is a replica that has lost its leader.
	Leaderless
	Follower
	Leader
)

// Tracker holds the state of one replica. All times are tick numbers. Only the clock's goroutine
// calls Step and BeforeLeaderTick. The other methods are safe for concurrent use and take no lock.
type Tracker struct {
	// Unattended, if not nil, reports whether this member has no clients of the group.
	Unattended func() bool

	state State
	// lastHeard is when the last message arrived. lastActive ignores plain heartbeats.
	lastHeard, lastActive atomic.Uint64
	// canSleep is set while the replica is quiescent and this member has no clients.
	canSleep atomic.Bool
	// announced is set while the leader's heartbeats are marked.
	announced atomic.Bool
	// asked has a bit for each follower that was sent a heartbeat since the leader's last tick, and
	// agreed for each follower that has marked its response.
	asked, agreed atomic.Uint64
}

// Decision says what the clock must do with a replica at one tick.
type Decision struct {
	State State
	// Interval is n if the replica gets one in n ticks, and 0 if it gets none.
	Interval uint64
	// ShrinkQueues is set when the replica becomes quiescent.
	ShrinkQueues bool
	// WakeLeader asks for the last heartbeat to be delivered to the replica again.
	WakeLeader bool
}

// Step moves the replica to its state for the tick now. election is the election timeout in ticks.
func (t *Tracker) Step(now, election uint64, role Role, hostOverloaded bool) Decision {
	c := t.conditions(now, election, role, hostOverloaded)
	rule := c.rule()
	// Unattended takes a lock, so it is not called for active replicas.
	canSleep := rule.state.Quiescent() && t.Unattended != nil && t.Unattended()
	if t.canSleep.Store(canSleep); canSleep {
		rule = (c | noClients).rule()
	} else {
		t.announced.Store(false)
	}
	d := Decision{State: rule.state, Interval: rule.leader.interval(election)}
	if role == Follower {
		d.Interval, d.WakeLeader = rule.follower.interval(election), rule.wakeLeader
	}
	d.ShrinkQueues = d.State.Quiescent() && !t.state.Quiescent()
	t.state = d.State
	return d
}

func (t *Tracker) conditions(now, election uint64, role Role, hostOverloaded bool) (c conditions) {
	if role == Exempt {
		return 0
	}
	set := func(condition conditions, holds bool) {
		if holds {
			c |= condition
		}
	}
	silence, heartbeat := now-min(t.lastHeard.Load(), now), idleHeartbeat.interval(election)
	set(quiet, role != Leaderless && now > t.lastActive.Load()+quietElections*election)
	set(sleepAnnounced, t.announced.Load())
	set(onTimeForIdle, silence <= heartbeat+1)
	set(onTimeForSleep, silence <= (sleepFactor+1)*heartbeat)
	set(follower, role == Follower)
	set(overloaded, hostOverloaded)
	return c
}

// BeforeLeaderTick decides whether the heartbeats of the leader's next tick announce sleep.
func (t *Tracker) BeforeLeaderTick() {
	asked, agreed := t.asked.Swap(0), t.agreed.Swap(0)
	t.announced.Store(t.canSleep.Load() && asked != 0 && asked == agreed)
}

// PlainHeartbeat reports whether m is a heartbeat or heartbeat response that confirms no read.
func PlainHeartbeat(m *raftpb.Message) bool {
	return (m.Type == raftpb.Heartbeat || m.Type == raftpb.HeartbeatResp) && m.Hint == 0 && m.HintHigh == 0
}

func bitOf(replica uint64) uint64 { return 1 << (replica % 64) }

// Sending records an outgoing plain heartbeat or response, and marks it if appropriate.
func (t *Tracker) Sending(m *raftpb.Message) {
	mark := t.canSleep.Load()
	if m.Type == raftpb.Heartbeat {
		t.asked.Or(bitOf(m.To))
		mark = t.announced.Load()
	}
	if mark {
		m.LogIndex = SleepMark
	}
}

// Received records a message from another member.
func (t *Tracker) Received(m *raftpb.Message, now uint64) {
	t.lastHeard.Store(now)
	switch marked := m.LogIndex == SleepMark; {
	case !PlainHeartbeat(m):
		t.Activate(now)
	case marked && m.Type == raftpb.HeartbeatResp:
		t.agreed.Or(bitOf(m.From))
	case t.announced.Swap(marked) && !marked:
		t.Activate(now) // another replica has woken up
	}
}

// Activate records activity, which ends quiescence at the next Step.
func (t *Tracker) Activate(now uint64) { t.lastActive.Store(now) }

// Asleep reports whether the leader has announced sleep and the replica has not woken up since.
func (t *Tracker) Asleep() bool { return t.announced.Load() }

// LastHeard returns the tick at which the last message from another member arrived.
func (t *Tracker) LastHeard() uint64 { return t.lastHeard.Load() }

// State returns the result of the last Step. It must not run concurrently with Step.
func (t *Tracker) State() State { return t.state }
