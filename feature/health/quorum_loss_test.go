package health

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Shard 7 is on m1, m2 and m3. Only m1 is running; m4, which has no replica, is down too.
func TestLostQuorumLeadsToRecoveryAndNeverToARemovedMember(t *testing.T) {
	const plan = "kvctl recover --lost m2,m3,m4 --dry-run"
	for removed, advice := range []string{
		"start the members that are down (m2, m3), and",
		"start the members that are down (m3), and",
		"quorum cannot return automatically, because it depends on removed members (m2, m3).",
	} {
		v := &clusterstate.View{}
		for id := uint64(1); id <= 4; id++ {
			if m := (&kvdpb.Member{Id: id, Name: name(id)}); id > 1 && int(id) <= 1+removed {
				m.Unlisted, v.Departing = true, append(v.Departing, m)
			} else {
				v.Members = append(v.Members, m)
			}
		}
		groups := []safety.Group{{ID: 7, Voters: []safety.Voter{{Member: 1}, {Member: 2}, {Member: 3}}}}
		k := &census{loss: lossOf(v, groups, map[uint64]bool{1: true})}
		k.lost.add(7)

		s := well()
		p := findProblems(s, k, name)[0]
		require.Equal(t, plan, p.Command)
		require.Contains(t, p.Advice, "kvctl snapshot save")
		require.Contains(t, p.Advice, advice)

		s.VotersUp = 1
		p = findProblems(s, k, name)[0]
		require.Equal(t, "kvctl snapshot save snapshots/", p.Command)
		require.Contains(t, p.Advice, advice)
		require.Contains(t, p.Advice, plan)

		s.Tenant = "team-a"
		require.NotContains(t, findProblems(s, k, name)[0].Advice, "recover", "only the host cluster can be recovered")
	}
}

// m4 was removed by force, and m3 has replaced it as a voter. m4 still votes in Raft.
func TestRemovedVoterThatIsDownCountsTowardQuorum(t *testing.T) {
	v := &clusterstate.View{
		Members:   []*kvdpb.Member{{Id: 1, Votes: true}, {Id: 2, Votes: true}, {Id: 3, Votes: true}},
		Departing: []*kvdpb.Member{{Id: 4}},
	}
	p := &safety.Picture{Groups: []safety.Group{{ID: placement.Shard, Voters: []safety.Voter{{Member: 1}, {Member: 2}, {Member: 3}, {Member: 4}}}}}
	count := func(up map[uint64]bool) [2]uint32 {
		voters, votersUp := countVoters(v, p, up)
		return [2]uint32{votersUp, voters}
	}
	require.Equal(t, [2]uint32{2, 4}, count(map[uint64]bool{1: true, 3: true}))
	require.Equal(t, [2]uint32{3, 3}, count(map[uint64]bool{1: true, 2: true, 3: true, 4: true}))

	p.Groups[0].Voters = slices.Delete(p.Groups[0].Voters, 2, 3) // m3 is down, and was never promoted
	require.Equal(t, [2]uint32{2, 3}, count(map[uint64]bool{1: true, 2: true}))
}

// m2 rejects m1, and m5 has replaced m4 without m1's knowledge.
func TestRunningMemberIsNeverDeclaredLost(t *testing.T) {
	member := func(id uint64) *kvdpb.Member { return &kvdpb.Member{Id: id, Name: name(id)} }
	v := &clusterstate.View{Members: []*kvdpb.Member{member(1), member(2), member(3), member(4)}}
	c := &Condition{cfg: Config{Peers: func() []peer.Status {
		return []peer.Status{{Member: 2, Err: &peer.RefusedError{Member: 2}}, {Member: 3, Err: &peer.RefusedError{Member: 2}}, {Member: 5, Incoming: 1}}
	}}}
	require.Equal(t, []string{"m3", "m4"}, c.quorumLoss(v, nil, map[uint64]bool{1: true}).down)
	c.cfg.NewerMembers = func() *kvdpb.MembershipResponse {
		return &kvdpb.MembershipResponse{Members: []*kvdpb.Member{member(1), member(2), member(3), {Id: 5, Name: "m4"}, member(6)}}
	}
	require.Equal(t, []string{"m3", "m6"}, c.quorumLoss(v, nil, map[uint64]bool{1: true}).down)
}
