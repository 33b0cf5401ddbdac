package replication

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestQuorumIsTheSmallestSizeAtWhichAnyTwoSetsOverlap(t *testing.T) {
	require.False(t, IsQuorum(0, 0))
	require.Zero(t, Tolerates(0))
	for voters := 1; voters <= 9; voters++ {
		for n := range voters + 1 {
			require.Equal(t, n+n > voters, IsQuorum(n, voters), "%d of %d", n, voters)
			require.Equal(t, voters-n <= Tolerates(voters), IsQuorum(n, voters), "%d of %d", n, voters)
		}
	}
}

func TestQuorumOfReplicasCountsLeavingVotersButNoNonVotingReplicas(t *testing.T) {
	replicas := []*kvdpb.Replica{{Replica: 1}, {Replica: 2}, {Replica: 3}, {Replica: 4, Leaving: true}, {Replica: 5, NonVoting: true}}
	up := func(ids ...uint64) func(*kvdpb.Replica) bool {
		return func(r *kvdpb.Replica) bool { return slices.Contains(ids, r.Replica) }
	}
	require.True(t, HasQuorum(replicas, up(1, 2, 4)))
	require.False(t, HasQuorum(replicas, up(1, 2, 5)))
	require.True(t, HasQuorumWithout(replicas, 4, up(1, 2)))
	require.False(t, HasQuorumWithout(replicas, 4, up(1, 4)))
}
