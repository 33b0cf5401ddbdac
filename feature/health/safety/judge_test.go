package safety

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// bruteForceHolds is a reference implementation of the quorum check (holds). A replica that is
// being moved may or may not be a voter, so it tries every combination and requires a quorum in
// each.
func bruteForceHolds(g *Group, least State, without Members) bool {
	var moving []int
	for i, v := range g.Voters {
		if v.Moving {
			moving = append(moving, i)
		}
	}
	for mask := range 1 << len(moving) {
		votes := make([]bool, len(g.Voters))
		for i, v := range g.Voters {
			votes[i] = !v.Moving
		}
		for bit, i := range moving {
			votes[i] = mask&(1<<bit) != 0
		}
		voters, count := 0, 0
		for i, v := range g.Voters {
			if votes[i] {
				voters++
				if v.State >= least && !without[v.Member] {
					count++
				}
			}
		}
		if voters > 0 && 2*count <= voters {
			return false
		}
	}
	return len(g.Voters) > 0
}

func randomGroups(r *rand.Rand, members int) []Group {
	groups := make([]Group, 1+r.IntN(4))
	for i := range groups {
		g := &groups[i]
		g.ID, g.Wanted = uint64(i+1), 1+r.IntN(5)
		for m := range members {
			if r.IntN(3) > 0 {
				g.Voters = append(g.Voters, Voter{Member: uint64(m + 1), State: State(r.IntN(3)), Moving: r.IntN(6) == 0})
			}
		}
	}
	return groups
}

func TestQuorumCheckMatchesBruteForce(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 20000 {
		members := 1 + r.IntN(6)
		groups, gone := randomGroups(r, members), Members{}
		for m := range members {
			if r.IntN(3) == 0 {
				gone[uint64(m+1)] = true
			}
		}
		c := Judge(groups, gone)
		var stalled, lost, fragile []*Group
		for i := range groups {
			g := &groups[i]
			touched, alone := false, false
			for _, v := range g.Voters {
				touched = touched || gone[v.Member]
				alone = alone || !bruteForceHolds(g, Current, Of(v.Member))
			}
			if touched && !bruteForceHolds(g, Current, gone) {
				stalled = append(stalled, g)
			}
			if touched && !bruteForceHolds(g, Behind, gone) {
				lost = append(lost, g)
			}
			if alone && g.Wanted > 2 {
				fragile = append(fragile, g)
			}
		}
		require.Equal(t, stalled, c.Stalled, "%+v without %v", groups, gone)
		require.Equal(t, lost, c.Lost, "%+v without %v", groups, gone)
		require.Equal(t, fragile, Fragile(groups), "%+v", groups)
		require.Subset(t, c.Stalled, c.Lost)
	}
}

// group returns a Raft group whose voters, on members 1, 2, 3, ..., are in the given states
// (current, behind or absent).
func group(wanted int, states ...State) Group {
	g := Group{ID: 7, Wanted: wanted}
	for i, s := range states {
		g.Voters = append(g.Voters, Voter{Member: uint64(i + 1), State: s})
	}
	return g
}

func TestMembersAreSafeToStopOnlyIfQuorumRemains(t *testing.T) {
	for _, c := range []struct {
		name       string
		group      Group
		gone       Members
		stop, loss bool
	}{
		{"one of three", group(3, Current, Current, Current), Of(1), true, true},
		{"two of three", group(3, Current, Current, Current), Of(1, 2), false, false},
		{"while another lags", group(3, Current, Current, Behind), Of(2), false, true},
		{"the one that lags", group(3, Current, Current, Behind), Of(3), true, true},
		{"while another is down", group(3, Current, Current, Absent), Of(2), false, false},
		{"the one that is down", group(3, Current, Current, Absent), Of(3), true, true},
		{"while a replica is missing", group(3, Current, Current), Of(2), false, false},
		{"one of two", group(2, Current, Current), Of(2), false, false},
		{"the only one", group(1, Current), Of(1), false, false},
		{"somebody else", group(3, Current, Absent, Absent), Of(9), true, true},
		{"two of five", group(5, Current, Current, Current, Current, Current), Of(1, 2), true, true},
	} {
		cost := Judge([]Group{c.group}, c.gone)
		require.Equal(t, c.stop, len(cost.Stalled) == 0, "%s: stop", c.name)
		require.Equal(t, c.loss, len(cost.Lost) == 0, "%s: loss", c.name)
	}
}

// A member that is told to stop waits for the other replicas of a Raft group only if their recovery
// would let the group keep its quorum without this member.
func TestShutdownIsDelayedOnlyIfWaitingCanPreserveQuorum(t *testing.T) {
	for _, c := range []struct {
		name  string
		group Group
		wait  bool
	}{
		{"nobody lacks anything", group(3, Current, Current, Current), false},
		{"another lags", group(3, Current, Current, Behind), true},
		{"another is down", group(3, Current, Current, Absent), true},
		{"a replica is missing", group(3, Current, Current), true},
		{"all others are down", group(3, Current, Absent, Absent), false},
		{"one that lags itself", group(3, Behind, Current, Current), false},
		{"one of two", group(2, Current, Current), false},
		{"the only one", group(1, Current), false},
	} {
		require.Equal(t, c.wait, (&Picture{}).awaits(&c.group, 1), c.name)
	}
}

func TestMemberRemovalIsAllowedOnlyIfQuorumRemains(t *testing.T) {
	for _, c := range []struct {
		name    string
		group   Group
		leaving Members
		may     bool
	}{
		{"from three", group(3, Current, Current, Current), nil, true},
		{"a dead one of three", group(3, Absent, Current, Current), nil, true},
		{"a dead one, while another lags", group(3, Absent, Current, Behind), nil, true},
		{"a dead one of two that should be three", group(3, Absent, Current), nil, false},
		{"one of two that should be three", group(3, Current, Current), nil, false},
		{"from two", group(2, Current, Current), nil, true},
		{"a dead one of two", group(2, Absent, Current), nil, false},
		{"from two that lag", group(2, Current, Behind), nil, false},
		{"while another leaves", group(3, Current, Current, Current), Of(2), false},
		{"to one, while another leaves", group(2, Current, Current, Current), Of(2), true},
		{"to one, while another that left has stopped", group(2, Current, Current, Absent), Of(3), true},
		{"the only replica, which can move", group(1, Current), nil, true},
	} {
		require.Equal(t, c.may, len(JudgeRemoval([]Group{c.group}, 1, c.leaving)) == 0, c.name)
	}
}

// TestAllowedMemberRemovalsNeverLoseQuorum removes members for as long as JudgeRemoval allows it,
// and then assumes that all removed members fail. No Raft group may lose its quorum.
func TestAllowedMemberRemovalsNeverLoseQuorum(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	for range 5000 {
		members := 3 + r.IntN(4)
		var groups []Group
		for id := range 4 {
			g := Group{ID: uint64(id + 1), Wanted: 3}
			for _, m := range r.Perm(members)[:3] {
				g.Voters = append(g.Voters, Voter{Member: uint64(m + 1), State: Current})
			}
			groups = append(groups, g)
		}
		leaving := Members{}
		for _, m := range r.Perm(members) {
			if len(JudgeRemoval(groups, uint64(m+1), leaving)) == 0 {
				leaving[uint64(m+1)] = true
			}
		}
		require.Empty(t, Judge(groups, leaving).Lost, "%v leave %+v", leaving, groups)
	}
}
