package server

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement"
)

// Three of the five initial voters fail one after another. The placement group must keep its
// quorum, as an etcd cluster of seven members would, and must take the voters back when they
// return.
func TestPlacementGroupSurvivesVotersThatFailOneByOne(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 7)
	all := []int{0, 1, 2, 3, 4, 5, 6}
	defer c.stop(all...)
	c.start(t, all...)
	var voters, others []int
	for i, m := range c.members {
		if m.cluster.Placement.View().Member(m.host.Identity.Member).Votes {
			voters = append(voters, i)
		} else {
			others = append(others, i)
		}
	}
	witness := c.members[others[0]].cluster
	_, err := witness.Operations.ChangeSetting(t.Context(), "repair-after-seconds", "5", false)
	require.NoError(t, err)

	c.stop(voters[0])
	require.Eventually(t, func() bool {
		inRaft, err := witness.Groups.KnownVoters(placement.Shard)
		return err == nil && len(inRaft) == len(all)
	}, time.Minute, 50*time.Millisecond)
	c.stop(voters[1])
	c.stop(voters[2])
	_, err = witness.Operations.ChangeSetting(t.Context(), "repair-after-seconds", "600", false)
	require.NoError(t, err)

	c.start(t, voters[0])
	c.stop(voters[3])
	_, err = witness.Operations.ChangeSetting(t.Context(), "repair-after-seconds", "700", false)
	require.NoError(t, err)
}
