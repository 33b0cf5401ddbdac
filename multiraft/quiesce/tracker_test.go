package quiesce

import (
	"testing"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

const election = 5

// TestStepChoosesStateAndTickRateFromRoleAndActivity covers each rule for each role that reaches
// it, and both sides of each time limit.
func TestStepChoosesStateAndTickRateFromRoleAndActivity(t *testing.T) {
	const now = 100
	reached := map[State]bool{}
	for name, c := range map[string]struct {
		role                           Role
		silence, lastActive            uint64
		announced, clients, overloaded bool
		state                          State
		interval                       uint64
		wakes                          bool
	}{
		"exempt":                    {role: Exempt, announced: true, overloaded: true, state: Active, interval: 1},
		"no leader":                 {role: Leaderless, state: Active, interval: 1},
		"recent activity":           {role: Follower, lastActive: now - 10, state: Active, interval: 1},
		"idle follower":             {role: Follower, lastActive: now - 11, silence: 4, state: Idle, interval: 5},
		"idle leader":               {role: Leader, silence: 4, state: Idle, interval: 3},
		"idle with clients":         {role: Leader, clients: true, state: Idle, interval: 3},
		"idle, silent leader":       {role: Follower, silence: 5, state: Active, interval: 1},
		"idle, silent followers":    {role: Leader, silence: 5, state: Active, interval: 1},
		"idle and overloaded":       {role: Follower, overloaded: true, state: Idle, interval: 5},
		"throttled leader":          {role: Leader, lastActive: now, overloaded: true, state: Throttled, interval: 3},
		"throttled follower":        {role: Follower, lastActive: now, overloaded: true, state: Throttled, interval: 5},
		"throttled candidate":       {role: Leaderless, overloaded: true, state: Throttled, interval: 3},
		"sleeping leader":           {role: Leader, announced: true, silence: 18, state: Asleep, interval: 15},
		"sleeping follower":         {role: Follower, announced: true, silence: 18, state: Asleep},
		"asleep and overloaded":     {role: Follower, announced: true, overloaded: true, state: Asleep},
		"asleep, then activity":     {role: Follower, announced: true, lastActive: now - 10, state: Active, interval: 1},
		"asleep, silent followers":  {role: Leader, announced: true, silence: 19, state: Active, interval: 1},
		"asleep, silent leader":     {role: Follower, announced: true, silence: 19, overloaded: true, state: Overdue, wakes: true},
		"a client wakes a leader":   {role: Leader, announced: true, clients: true, overloaded: true, state: Waking, interval: 1},
		"a client wakes a follower": {role: Follower, announced: true, clients: true, state: Waking, wakes: true},
	} {
		tr := Tracker{Unattended: func() bool { return !c.clients }}
		tr.lastHeard.Store(now - c.silence)
		tr.Activate(c.lastActive)
		tr.announced.Store(c.announced)
		want := Decision{State: c.state, Interval: c.interval, WakeLeader: c.wakes, ShrinkQueues: c.state.Quiescent()}
		require.Equal(t, want, tr.Step(now, election, c.role, c.overloaded), name)
		require.Equal(t, c.state == Asleep, tr.Asleep(), name)
		next := tr.Step(now, election, c.role, c.overloaded)
		require.False(t, next.ShrinkQueues || next.WakeLeader, "%s: actions are not repeated", name)
		reached[c.state] = true
	}
	require.Len(t, reached, len(table))
}

func TestGroupSleepsOnlyIfAllReplicasAgree(t *testing.T) {
	var leader Tracker
	leader.canSleep.Store(true)
	round := func(responses ...raftpb.Message) bool {
		for _, to := range []uint64{2, 3} {
			m := raftpb.Message{Type: raftpb.Heartbeat, To: to}
			leader.Sending(&m)
			require.Equal(t, leader.Asleep(), m.LogIndex == SleepMark)
		}
		for _, m := range responses {
			m.Type = raftpb.HeartbeatResp
			leader.Received(&m, 7)
		}
		leader.BeforeLeaderTick()
		return leader.Asleep()
	}
	two, three := raftpb.Message{From: 2, LogIndex: 1}, raftpb.Message{From: 3, LogIndex: 1}
	require.True(t, round(two, three))
	require.False(t, round(two, two), "a follower does not respond")
	require.True(t, round(two, three))
	require.Zero(t, leader.lastActive.Load())
	require.False(t, round(two, raftpb.Message{From: 3}), "a follower has clients, or runs an older release")
	require.EqualValues(t, 7, leader.lastActive.Load(), "an unmarked response wakes the leader")
	leader.canSleep.Store(false)
	require.False(t, round(two, three), "the leader has clients")
}
