package safety

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestMemberThatRelaysTrafficBetweenTwoVotersIsNotSafeToStop(t *testing.T) {
	p := &Picture{
		Groups: []Group{{ID: 2, Wanted: 3, Voters: []Voter{{Member: 1, State: Current}, {Member: 2, State: Current}, {Member: 3, State: Current}}}},
		fitness: map[uint64]*kvdpb.FitnessResponse{
			1: {Relayed: []*kvdpb.RelayedLink{{MemberId: 2, Via: 3}}},
			2: {Relayed: []*kvdpb.RelayedLink{{MemberId: 1, Via: 3}}},
			3: nil,
		},
	}
	require.Equal(t, []brokenLink{{a: 1, b: 2, via: 3, from: 1}}, p.brokenLinks())
	p.discountBrokenLinks()
	require.False(t, p.Groups[0].holds(Current, Of(3)))
	require.True(t, p.Groups[0].holds(Current, Of(2)))
}

func TestMissingLinkBetweenRemainingVotersMakesAStopUnsafe(t *testing.T) {
	missing := func(members ...uint64) *kvdpb.FitnessResponse {
		r := &kvdpb.FitnessResponse{}
		for _, id := range members {
			r.Missing = append(r.Missing, &kvdpb.MissingLink{MemberId: id, Reason: "expired\n"})
		}
		return r
	}
	for name, row := range map[string]struct {
		reports  [3]*kvdpb.FitnessResponse
		problems int
		safe     []uint64
	}{
		"one direction":              {[3]*kvdpb.FitnessResponse{missing(), missing(3), missing()}, 1, []uint64{2, 3}},
		"both directions":            {[3]*kvdpb.FitnessResponse{missing(), missing(3), missing(2)}, 1, []uint64{2, 3}},
		"two links of one member":    {[3]*kvdpb.FitnessResponse{missing(), missing(), missing(1, 2)}, 2, []uint64{3}},
		"a member outside the group": {[3]*kvdpb.FitnessResponse{missing(4), missing(), missing()}, 1, []uint64{1, 2, 3}},
		"a member that is down":      {[3]*kvdpb.FitnessResponse{missing(5), missing(5), missing(5)}, 0, []uint64{1, 2, 3}},
	} {
		voters := []Voter{{Member: 1, State: Current}, {Member: 2, State: Current}, {Member: 3, State: Current}}
		p := &Picture{
			View:    &clusterstate.View{},
			Groups:  []Group{{ID: 2, Wanted: 3, Voters: voters}},
			fitness: map[uint64]*kvdpb.FitnessResponse{1: row.reports[0], 2: row.reports[1], 3: row.reports[2], 4: missing()},
		}
		p.discountBrokenLinks()
		var safe []uint64
		for id := uint64(1); id <= 3; id++ {
			if len(Judge(p.Groups, Of(id)).Stalled) == 0 {
				safe = append(safe, id)
			}
		}
		require.Equal(t, row.safe, safe, name)
		require.Len(t, p.Impairments(), row.problems, name)
		if name == "one direction" {
			require.Equal(t, `the link between 2 and 3 is missing; 2 cannot connect: "expired\n"`, p.Impairments()[0].What)
		}
	}
}
