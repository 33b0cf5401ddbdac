package server

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func (c *testCluster) cancelRemoval(t *testing.T, via int, member uint64) error {
	admin := kvdpb.NewMemberAdminClient(c.client(t, via).ActiveConnection())
	_, err := admin.CancelRemoval(t.Context(), &kvdpb.CancelRemovalRequest{MemberId: member})
	return err
}

func TestCanceledRemovalKeepsTheMember(t *testing.T) {
	t.Parallel()
	c, finishCopies := startWithSlowCopies(t)
	c.grow(t, 0, false)
	c.startJoining(t, 1)
	old, placement := c.members[0].host.Identity.Member, c.members[1].cluster.Placement
	removed := make(chan error, 1)
	go func() {
		_, err := placement.RemoveMemberUnchecked(t.Context(), old)
		removed <- err
	}()
	require.Eventually(t, func() bool { return placement.View().Departs(old) }, time.Minute, 10*time.Millisecond)

	require.NoError(t, c.cancelRemoval(t, 1, old))
	require.ErrorContains(t, <-removed, "was canceled")
	require.NoError(t, c.cancelRemoval(t, 0, old), "the request can be repeated")
	require.ErrorIs(t, c.cancelRemoval(t, 0, 7), rpctypes.ErrGRPCMemberNotFound)

	finishCopies()
	require.Eventually(t, func() bool { return len(placement.View().Missing(c.members[1].host.Identity.Member)) == 0 }, 2*time.Minute, 10*time.Millisecond)
	require.True(t, placement.View().Member(old).GetVotes())
	for _, d := range placement.View().Map.Live() {
		require.NotNil(t, d.VoterOn(old))
	}
	requireAllKeys(t, c.client(t, 0))
}
