package admin

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/manager"
)

// refused checks that call fails with the given code and text, without changing the cluster state.
func refused(t *testing.T, c *cluster, code codes.Code, text string, call func() error) {
	t.Helper()
	before := c.View()
	err := call()
	require.Equal(t, code, status.Code(err), "%v", err)
	require.ErrorContains(t, err, text)
	require.Same(t, before, c.View(), "the refused call changed something")
}

// brief returns a context with a short timeout.
func brief(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
	t.Cleanup(cancel)
	return ctx
}

func idle(*kvdpb.PlacementCommand) {}

func TestReplicaMoveIsValidatedCompletesAndCanBeCanceled(t *testing.T) {
	c, o := newCluster(t, 6)
	ctx := context.Background()
	c.do(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AddMember{AddMember: &kvdpb.AddMember{
		Member: &kvdpb.Member{Id: 7, PeerUrls: []string{"http://m7:2380"}, Learner: true}, MaxLearners: 1}}})
	c.lost[5], c.full[6] = true, true
	for _, bad := range []struct {
		shard, from, to uint64
		code            codes.Code
		text            string
	}{
		{9, 3, 4, codes.NotFound, "no shard 9"},
		{2, 3, 8, codes.NotFound, "no member 8"},
		{2, 3, 7, codes.FailedPrecondition, "learner"},
		{2, 3, 5, codes.FailedPrecondition, "m5 is not connected"},
		{2, 3, 6, codes.ResourceExhausted, "no room"},
		{2, 4, 4, codes.FailedPrecondition, "m4 has no replica"},
		{2, 3, 1, codes.FailedPrecondition, "m1 already has a replica of shard 2"},
	} {
		refused(t, c, bad.code, bad.text, func() error {
			_, err := o.Move(ctx, bad.shard, bad.from, bad.to, true)
			return err
		})
	}
	replica, err := o.Move(ctx, 2, 3, 4, true)
	require.NoError(t, err)
	require.Equal(t, uint64(4), replica)
	require.Equal(t, []uint64{1, 2, 4}, c.members(2))

	c.carryOut = idle
	_, err = o.Move(brief(t), 2, 4, 3, true)
	require.Equal(t, codes.DeadlineExceeded, status.Code(err))
	require.ErrorContains(t, err, "continues in the background: move m4 to m3")
	refused(t, c, codes.FailedPrecondition, "busy: move m4 to m3", func() error { return o.Transfer(ctx, 2, 1) })
	c.carryOut = c.own
	what, err := o.Cancel(ctx, 2)
	require.NoError(t, err)
	require.Equal(t, "move m4 to m3: copying", what)
	require.Equal(t, []uint64{1, 2, 4}, c.members(2))

	// Another client cancels the move while the caller waits.
	c.carryOut = func(cmd *kvdpb.PlacementCommand) {
		d := c.Map().ByID(2)
		c.do(remove(d, newest(d)))
	}
	_, err = o.Move(ctx, 2, 4, 3, true)
	require.Equal(t, codes.Aborted, status.Code(err))
	require.ErrorContains(t, err, "was aborted")
}

func TestOwnerTransferIsValidatedCompletesAndCanBeCanceled(t *testing.T) {
	c, o := newCluster(t, 4)
	ctx := context.Background()
	refused(t, c, codes.FailedPrecondition, "m4 has no voting replica", func() error { return o.Transfer(ctx, 2, 4) })
	require.NoError(t, o.Transfer(ctx, 2, 2))
	require.Equal(t, uint64(2), c.owner(2))
	refused(t, c, codes.FailedPrecondition, "has no operation in progress", func() error {
		_, err := o.Cancel(ctx, 2)
		return err
	})
	require.NoError(t, o.Transfer(ctx, 2, 0))
	require.Zero(t, c.Map().ByID(2).PreferredOwner)

	c.carryOut = idle
	err := o.Transfer(brief(t), 2, 3)
	require.Equal(t, codes.DeadlineExceeded, status.Code(err))
	refused(t, c, codes.FailedPrecondition, "being transferred to m3", func() error { return o.Transfer(ctx, 2, 1) })
	what, err := o.Cancel(ctx, 2)
	require.NoError(t, err)
	require.Equal(t, "transfer to m3", what)
	c.carryOut = func(cmd *kvdpb.PlacementCommand) { c.do(prefer(2, 0)) }
	err = o.Transfer(ctx, 2, 3)
	require.Equal(t, codes.Aborted, status.Code(err))

	c.corrupt(3, 2)
	refused(t, c, codes.FailedPrecondition, "rebuild it first", func() error { return o.Transfer(ctx, 2, 3) })
}

func TestReplicaRebuildIsValidatedCompletesAndCanBeCanceled(t *testing.T) {
	c, o := newCluster(t, 4)
	ctx := context.Background()
	rebuild := func(member uint64) func() error {
		return func() error {
			_, _, err := o.Rebuild(ctx, 2, member, true)
			return err
		}
	}
	refused(t, c, codes.FailedPrecondition, "no replica of shard 2 was found to differ", rebuild(0))
	refused(t, c, codes.FailedPrecondition, "m4 has no replica", rebuild(4))
	c.corrupt(3, 2)
	c.lost[1] = true
	refused(t, c, codes.FailedPrecondition, "no majority", rebuild(0))
	c.lost[1] = false
	member, replica, err := o.Rebuild(ctx, 2, 0, true)
	require.NoError(t, err)
	require.Equal(t, []uint64{3, 4}, []uint64{member, replica}, "the one that differs, under an id of its own")
	require.False(t, c.View().Corrupt(2, 3))

	c.carryOut = idle
	_, _, err = o.Rebuild(ctx, 2, 1, false)
	require.NoError(t, err)
	what, err := o.Cancel(ctx, 2)
	require.NoError(t, err)
	require.Contains(t, what, "rebuild m1")
	require.Equal(t, []uint64{1, 2, 3}, c.members(2))
	d := c.Map().ByID(2)
	c.do(remove(d, d.Replicas[0].Replica))
	refused(t, c, codes.FailedPrecondition, "can no longer be canceled", func() error {
		_, err := o.Cancel(ctx, 2)
		return err
	})

	c, o = newCluster(t, 3)
	c.corrupt(2, 2)
	c.corrupt(3, 2)
	refused(t, c, codes.FailedPrecondition, "several replicas", rebuild(0))
}

func TestShardMergeMovesReplicasToSameMembersFirst(t *testing.T) {
	c, o := newCluster(t, 4, "m")
	ctx := context.Background()
	merge := func(left, right uint64) func() error {
		return func() error {
			_, err := o.Merge(ctx, left, right, true)
			return err
		}
	}
	refused(t, c, codes.FailedPrecondition, "it has no right neighbor", merge(3, 0))
	refused(t, c, codes.FailedPrecondition, "is shard 3, not shard 7", merge(2, 7))
	require.Equal(t, []uint64{2, 3, 4}, c.members(3))
	c.bytes = manager.MergeLimit + 1
	refused(t, c, codes.FailedPrecondition, "too large", merge(2, 0))
	c.bytes = 0

	// The right shard's replicas move to the members of the left one first.
	var moved []uint64
	c.before = func(cmd *kvdpb.PlacementCommand) {
		if cmd.GetBeginMerge() != nil {
			moved = c.members(3)
		}
	}
	absorbed, err := o.Merge(ctx, 2, 3, true)
	require.NoError(t, err)
	require.Equal(t, uint64(3), absorbed)
	require.ElementsMatch(t, []uint64{1, 2, 3}, moved)
	require.Nil(t, c.Map().ByID(3))
	require.Len(t, c.Map().Live(), 1)
}

func TestShardMergeSurvivesAChangeOfLeader(t *testing.T) {
	c, o := newCluster(t, 4, "m")
	c.leaderErrors = []error{status.Error(codes.Unavailable, "")}
	_, err := o.Merge(t.Context(), 2, 3, true)
	require.NoError(t, err)
	require.Len(t, c.Map().Live(), 1)
}

func TestRepeatedShardMergeWaitsForTheSameMerge(t *testing.T) {
	c, o := newCluster(t, 3, "m")
	c.carryOut = idle
	merge := func(right uint64) func() error {
		return func() error {
			_, err := o.Merge(t.Context(), 2, right, false)
			return err
		}
	}
	require.NoError(t, merge(0)())
	attempt := c.Map().ByID(2).Merge.Attempt
	refused(t, c, codes.FailedPrecondition, "is busy", merge(0))

	c.listed = &kvdpb.ListOperationsResponse{Operations: []*kvdpb.ScheduledOperation{{Shards: []uint64{2, 3}}}}
	refused(t, c, codes.FailedPrecondition, "is busy", merge(7))
	require.NoError(t, merge(0)())
	require.Equal(t, attempt, c.Map().ByID(2).Merge.Attempt)
}

func TestShardMergeNamesAMemberThatIsBeingRemoved(t *testing.T) {
	c, o := newCluster(t, 4, "m")
	c.mu.state.RemoveMember(&kvdpb.RemoveMember{Id: 1})
	c.do(prefer(2, 0)) // publishes the change
	_, err := o.Merge(t.Context(), 2, 3, false)
	require.ErrorContains(t, err, "is being removed")
}

func TestShardMergeCanBeAbortedUntilKeysAreHandedOver(t *testing.T) {
	c, o := newCluster(t, 3, "m")
	ctx := context.Background()
	c.carryOut = func(cmd *kvdpb.PlacementCommand) {
		m := c.Map().ByID(2).Merge
		abort := &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AbortMerge{AbortMerge: &kvdpb.AbortMerge{
			Left: 2, Attempt: m.Attempt, Reason: "it is too busy",
		}}}
		c.do(abort)
		c.own(abort)
	}
	_, err := o.Merge(ctx, 2, 0, true)
	require.Equal(t, codes.Aborted, status.Code(err))
	require.ErrorContains(t, err, "it is too busy")

	c.carryOut = idle
	_, err = o.Merge(ctx, 2, 0, false)
	require.NoError(t, err)
	c.carryOut = c.own
	what, err := o.Cancel(ctx, 3)
	require.NoError(t, err)
	require.Contains(t, what, "merge into shard 2")
	require.Len(t, c.Map().Live(), 2)
	require.Nil(t, c.Map().ByID(2).Merge)

	c.carryOut = idle
	_, err = o.Merge(ctx, 2, 0, false)
	require.NoError(t, err)
	c.do(surrendered(c.Map().ByID(2).Merge))
	refused(t, c, codes.FailedPrecondition, "can no longer be canceled", func() error {
		_, err := o.Cancel(ctx, 2)
		return err
	})
}

func TestChangeSettingValidatesAndKeepsConcurrentChanges(t *testing.T) {
	c, o := newCluster(t, 3)
	ctx := context.Background()
	change := func(name, value string) func() error {
		return func() error {
			_, err := o.ChangeSetting(ctx, name, value, false)
			return err
		}
	}
	refused(t, c, codes.NotFound, "color", change("color", "red"))
	refused(t, c, codes.InvalidArgument, "replicas", change("replicas", "many"))

	// Another client changes a different setting concurrently.
	once := true
	c.before = func(*kvdpb.PlacementCommand) {
		if once {
			once = false
			require.NoError(t, change("max-changes", "9")())
		}
	}
	require.NoError(t, change("replicas", "5")())
	now := c.View().Settings
	require.Equal(t, []uint32{5, 9}, []uint32{now.GetReplicas(), now.GetMaxChanges()})
}

func TestRebalanceFailsWithoutASequencer(t *testing.T) {
	c, o := newCluster(t, 3)
	c.leader = 0
	_, err := o.Rebalance(brief(t))
	require.Equal(t, codes.Aborted, status.Code(err))
	require.ErrorContains(t, err, "no leader is known")
}
