package quiesce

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
