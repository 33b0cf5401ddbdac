package quiesce

import (
	"sync/atomic"

	"github.com/lni/dragonboat/v4/raftpb"
)

// SleepMark is the LogIndex value that flags a heartbeat or heartbeat response as "ready to sleep".
// Raft does not use the LogIndex field in those messages.
const SleepMark = 1

// Role is a replica's Raft role, as far as it matters for quiescence.
type Role uint8

const (
	// Exempt is the role of a replica that never becomes quiescent and must get every tick.
	Exempt Role = iota
	// Leaderless is a replica that has lost its leader.
	Leaderless
	Follower
	Leader
)

// Tracker holds the quiescence state of one replica. All times are tick numbers. Only the goroutine
// that delivers the ticks calls Step and BeforeLeaderTick. The other methods are safe for
// concurrent use and take no lock.
type Tracker struct {
	// Unattended, if not nil, reports whether this member has no clients of the group.
	Unattended func() bool

	state State
	// lastHeard is the tick at which the last message arrived. lastActive is the tick of the last
	// activity. A heartbeat counts as activity only if it belongs to a ReadIndex request.
	lastHeard, lastActive atomic.Uint64
	// canSleep is set while the replica is idle and no client of its group is connected to this
	// member. The group may then sleep, that is, run with almost no Raft ticks.
	canSleep atomic.Bool
	// announced is set while the leader's heartbeats carry SleepMark, which tells the group to
	// sleep.
	announced atomic.Bool
	// queried and agreed are bit sets of followers. asked has the followers that were sent a
	// heartbeat since the leader's last tick. agreed has the followers whose response carried
	// SleepMark.
	queried, agreed atomic.Uint64
}

// Decision tells the code that delivers Raft ticks what to do with a replica at the current tick.
type Decision struct {
	State State
	// Interval is n if the replica receives every nth Raft tick, and 0 if it receives no ticks.
	Interval uint64
	// ShrinkQueues asks the caller to shrink the replica's Dragonboat queues, to save memory. It is
	// set when the replica becomes quiescent.
	ShrinkQueues bool
	// WakeLeader asks the caller to deliver the last heartbeat to this follower again. The
	// follower's response wakes the sleeping leader.
	WakeLeader bool
}

// Step computes the replica's state at tick number now, and returns what the caller must do.
// election is the election timeout in ticks.
func (t *Tracker) Step(now, election uint64, role Role, hostOverloaded bool) Decision {
	c := t.conditions(now, election, role, hostOverloaded)
	rule := c.rule()
	// Check for clients only if the replica is quiescent, because the callback t.Unattended takes a
	// lock.
	canSleep := rule.state.Quiescent() && t.Unattended != nil && t.Unattended()
	t.canSleep.Store(canSleep)
	if canSleep {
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

// BeforeLeaderTick decides whether the heartbeats of the leader's next tick tell the group to
// sleep. They do if the leader can sleep and all followers have agreed.
func (t *Tracker) BeforeLeaderTick() {
	asked, agreed := t.queried.Swap(0), t.agreed.Swap(0)
	t.announced.Store(t.canSleep.Load() && asked != 0 && asked == agreed)
}

// PlainHeartbeat reports whether m is a heartbeat or heartbeat response that is not part of a
// ReadIndex request.
func PlainHeartbeat(m *raftpb.Message) bool {
	return (m.Type == raftpb.Heartbeat || m.Type == raftpb.HeartbeatResp) && m.Hint == 0 && m.HintHigh == 0
}

func bitOf(replica uint64) uint64 { return 1 << (replica % 64) }

// Sending records an outgoing heartbeat or heartbeat response that is not part of a ReadIndex
// request. It may flag the message with SleepMark, which means "ready to sleep". A heartbeat gets
// the flag if the leader has told the group to sleep. A response gets the flag if the follower is
// ready to sleep.
func (t *Tracker) Sending(m *raftpb.Message) {
	mark := t.canSleep.Load()
	if m.Type == raftpb.Heartbeat {
		t.queried.Or(bitOf(m.To))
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

// Asleep reports whether the leader has told the idle group to sleep (to run with almost no Raft
// ticks), and this replica has not woken up since.
func (t *Tracker) Asleep() bool { return t.announced.Load() }

// LastHeard returns the tick at which the last message from another member arrived.
func (t *Tracker) LastHeard() uint64 { return t.lastHeard.Load() }

// State returns the result of the last Step. It must not run concurrently with Step.
func (t *Tracker) State() State { return t.state }

// State is a replica's level of activity. The package documentation describes the states.
type State uint8

const (
	Active State = iota
	Throttled
	Idle
	Asleep
	Waking
	Overdue
)

// Quiescent reports whether a replica in this state has no work. Such a replica's Dragonboat queues
// are shrunk to save memory.
func (s State) Quiescent() bool { return s == Idle || s == Asleep || s == Waking }

// conditions is a set of facts about a replica at one tick.
type conditions uint8

const (
	// quiet means that the replica knows its leader, and has had no activity for quietElections
	// election timeouts.
	quiet conditions = 1 << iota
	// sleepAnnounced means that the leader has told the idle group to sleep, that is, to run with
	// almost no Raft ticks. The leader does that by flagging its heartbeats with SleepMark.
	sleepAnnounced
	// onTimeForIdle means that the last message arrived recently enough, given the heartbeat
	// interval of an idle group. onTimeForSleep means the same for the longer heartbeat interval of
	// a sleeping group.
	onTimeForIdle
	onTimeForSleep
	// noClients means that no client of the group is connected to this member.
	noClients
	follower
	overloaded
)

// rate is how often a replica gets a tick.
type rate uint8

const (
	noTicks rate = iota
	everyTick
	idleHeartbeat  // one tick every 3/5 of an election timeout
	sleepHeartbeat // one tick every sleepFactor idle heartbeat intervals
	everyElection  // one tick per election timeout
)

const (
	// quietElections is the number of election timeouts without activity after which a replica is
	// idle.
	quietElections = 2
	// sleepFactor is how many times longer a leader's heartbeat interval is while its group sleeps
	// than while the group is merely idle.
	sleepFactor = 5
)

// rule is one row of the state table. It names a state, the conditions under which a replica is in
// that state, and how often the replica then gets a tick.
type rule struct {
	state State
	when  conditions
	// leader and follower are the tick rates for those two roles. A replica that knows no leader
	// uses the leader's rate.
	leader, follower rate
	// wakeLeader makes a follower wake its sleeping leader, by responding to the last heartbeat
	// again.
	wakeLeader bool
}

// table defines the state machine. The first rule whose conditions all hold applies.
var table = [...]rule{
	{Asleep, quiet | sleepAnnounced | onTimeForSleep | noClients, sleepHeartbeat, noTicks, false},
	{Waking, quiet | sleepAnnounced | onTimeForSleep, everyTick, noTicks, true},
	{Overdue, quiet | sleepAnnounced | follower, noTicks, noTicks, true},
	{Idle, quiet | onTimeForIdle, idleHeartbeat, everyElection, false},
	{Throttled, overloaded, idleHeartbeat, everyElection, false},
	{Active, 0, everyTick, everyTick, false},
}

func (c conditions) rule() *rule {
	i := 0
	for c&table[i].when != table[i].when {
		i++
	}
	return &table[i]
}

// interval returns the number of ticks from one delivered tick to the next, or 0 for noTicks.
// election is the election timeout in ticks.
func (r rate) interval(election uint64) uint64 {
	heartbeat := max(election*3/5, 1)
	return [...]uint64{
		noTicks: 0, everyTick: 1, idleHeartbeat: heartbeat, sleepHeartbeat: sleepFactor * heartbeat, everyElection: election,
	}[r]
}
