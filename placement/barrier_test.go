package placement

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// restartAt makes a cluster that has had no leader start at a level, with only the given members.
// With served, all members count as having served clients.
func (c *cluster) restartAt(level version.Level, served bool, running ...uint64) {
	c.raiseTo, c.init = version.Newest, testInit(c.t, len(c.disks))
	c.init.Level = uint32(level)
	for _, m := range c.init.Members {
		if served {
			m.ClientUrls = []string{"http://" + m.Name}
		}
		c.kill(m.Id)
	}
	for _, id := range running {
		c.boot(id)
	}
}

// holdLevel turns the setting raise-level off, as a release without the barrier could.
func (c *cluster) holdLevel(ctx context.Context, sequencer uint64) {
	c.current(ctx, sequencer)
	n := c.node(sequencer)
	set := &kvdpb.SetClusterSettings{Settings: &kvdpb.ClusterSettings{RaiseLevel: new(false)}}
	res, _, err := n.updates.proposeAs(ctx, n.View().Ownership.Epoch,
		&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_SetClusterSettings{SetClusterSettings: set}})
	require.NoError(c.t, err)
	want(c.t, none, res)
}

func TestQuorumRaisesLevelToOldestDespiteSetting(t *testing.T) {
	for level := version.Level0; level < version.Oldest; level++ {
		bubble(t, 3, func(t *testing.T, c *cluster, ctx context.Context) {
			c.restartAt(level, true, 1, 2)
			c.log.lead(1)
			c.holdLevel(ctx, 1)
			require.NoError(t, c.node(2).AwaitOldest(ctx))
			require.NoError(t, c.boot(3).Barrier(ctx))
			<-time.After(3 * raiseEvery)
			for id := range c.disks {
				v := c.node(id).View()
				require.Equal(t, version.Oldest, v.Level())
				require.Equal(t, version.Oldest, c.recordedLevel(id))
				require.NotZero(t, v.Incarnation)
				if level < version.Level7 && id != 3 {
					require.Equal(t, []uint64{3}, c.lateMembers(id))
				} else {
					require.Empty(t, c.lateMembers(id))
				}
			}
		})
	}
}

func TestRiseWithAllMembersClearsLateMembersOfEarlierAttempt(t *testing.T) {
	bubble(t, 3, func(t *testing.T, c *cluster, ctx context.Context) {
		c.mu.Lock()
		c.mu.old[3] = true
		c.mu.Unlock()
		c.late.Store(uint64(2), []uint64{3})
		c.restartAt(version.Level5, true, 1, 2, 3)
		c.log.lead(1)
		require.NoError(t, c.node(2).AwaitOldest(ctx))
		require.Empty(t, c.lateMembers(2))
	})
}

func TestNothingElseIsProposedBelowOldest(t *testing.T) {
	bubble(t, 3, func(t *testing.T, c *cluster, ctx context.Context) {
		c.restartAt(version.Level5, true, 1, 2)
		c.log.lead(1)
		c.current(ctx, 2)
		before := c.node(1).View().Index

		rename := clusterstate.Command(&kvdpb.UpdateMember{Member: &kvdpb.Member{Id: 3, Name: "renamed"}})
		res, err := c.node(1).Service().Update(ctx, rename)
		require.NoError(t, err)
		require.Equal(t, kvdpb.PlacementResult_DEPOSED, res.Rejection)
		short, cancel := context.WithTimeout(ctx, lateMemberTimeout/2)
		defer cancel()
		require.ErrorIs(t, c.node(2).Publish(short, "m2", nil, "zone"), context.DeadlineExceeded)
		require.Equal(t, before, c.node(1).View().Index)

		c.allocate(ctx, 2, 1)
		require.Equal(t, version.Oldest, c.node(1).View().Level())
	})
}

func TestDirectoryIsNotMarkedWithoutQuorum(t *testing.T) {
	bubble(t, 3, func(t *testing.T, c *cluster, ctx context.Context) {
		c.restartAt(version.Level5, true, 1)
		require.ErrorIs(t, c.node(1).AwaitOldest(ctx), context.DeadlineExceeded)
		require.Zero(t, c.recordedLevel(1))
	})
}

func TestVoterTakesOverOnlyFromPreviousReleaseAndWithQuorum(t *testing.T) {
	bubble(t, 3, func(t *testing.T, c *cluster, ctx context.Context) {
		c.restartAt(version.Level8, true, 1, 2)
		c.log.lead(1)
		c.current(ctx, 2)
		require.False(t, c.node(2).raiser.mustTakeOver(), "the sequencer runs this build")
		c.mu.Lock()
		c.mu.old[1] = true
		c.mu.Unlock()
		require.True(t, c.node(2).raiser.mustTakeOver())

		cutOff := &local{cfg: c.node(2).cfg, ctx: ctx}
		cutOff.cfg.Alive = func(uint64) bool { return false }
		cutOff.notifier.init()
		cutOff.view.Store(c.node(2).View())
		require.False(t, (&raiser{local: cutOff}).mustTakeOver(), "the member would lose the election")

		require.NoError(t, c.node(2).AwaitOldest(ctx))
		require.False(t, c.node(2).raiser.mustTakeOver())
	})
}

// Data of level 0 can give a new member the replica ID of a removed one.
func TestMemberWithReusedReplicaIDDoesNotBlockOthersFromJoining(t *testing.T) {
	s := servingState(t, 3)
	g := multiraft.Membership{Voters: map[uint64]uint64{1: 1, 2: 2}, Removed: map[uint64]struct{}{3: {}}}
	step, _ := nextGroupStep(s.View(nil, 1), 1, g, nil)
	require.Equal(t, groupRefuse, step.action)
	require.EqualValues(t, 3, step.member.Replica)
	want(t, none, s.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: 9, PeerUrls: []string{"http://new"}}}))
	step, _ = nextGroupStep(s.View(nil, 1), 1, g, nil)
	require.Equal(t, groupAdd, step.action)
	require.EqualValues(t, 9, step.member.Id)
}

// Whichever members were removed, and in whichever order, a new member gets a replica ID that Raft
// has never used.
func TestReplicaIDsAreNotReused(t *testing.T) {
	for _, gone := range [][]uint64{{3}, {1}, {3, 2}, {2, 3}, {5, 4, 3}, {3, 5, 4}} {
		s := servingState(t, 5)
		s.Level = version.Oldest
		clear(s.Shards) // their replicas would block ForgetMember
		for _, id := range gone {
			want(t, none, s.RemoveMember(&kvdpb.RemoveMember{Id: id}))
			want(t, none, s.ForgetMember(&kvdpb.ForgetMember{Id: id}))
		}
		want(t, none, s.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: 9, PeerUrls: []string{"http://new"}}}))
		require.EqualValues(t, 6, s.Members[9].Replica)
	}
}
