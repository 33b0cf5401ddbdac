package safety

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestMemberThatRelaysTrafficBetweenTwoVotersIsNotSafeToStop(t *testing.T) {
	p := &Picture{
		Groups: []Group{{ID: 2, Wanted: 3, Voters: []Voter{{Member: 1, Standing: Current}, {Member: 2, Standing: Current}, {Member: 3, Standing: Current}}}},
		fitness: map[uint64]*kvdpb.FitnessResponse{
			1: {Relayed: []*kvdpb.RelayedLink{{MemberId: 2, Via: 3}}},
			2: {Relayed: []*kvdpb.RelayedLink{{MemberId: 1, Via: 3}}},
			3: nil,
		},
	}
	require.Equal(t, []brokenLink{{1, 2, 3}}, p.brokenLinks())
	p.discountBrokenLinks()
	require.False(t, p.Groups[0].holds(Current, Of(3)))
	require.True(t, p.Groups[0].holds(Current, Of(2)))
}
