package clusterstate

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// found returns a command that raises a CORRUPT alarm for a member's replicas of the given shards.
func found(member uint64, shards ...uint64) *kvdpb.RaiseAlarm {
	a := alarm(member, kvdpb.Alarm_CORRUPT, kvdpb.Alarm_CHECK)
	a.Shards = shards
	return &kvdpb.RaiseAlarm{Alarm: a}
}

// applyInEpoch applies a command in the current epoch.
func applyInEpoch(s *State, cmd *kvdpb.PlacementCommand) *kvdpb.PlacementResult {
	cmd.Epoch = s.Own.Epoch
	return s.Apply(cmd)
}

func removeCommand(d *kvdpb.Descriptor, replica uint64) *kvdpb.PlacementCommand {
	return Removal(d, d.ReplicaByID(replica))
}

func drop(shard, replica uint64) *kvdpb.PlacementCommand {
	return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_DropReplica{DropReplica: &kvdpb.DropReplica{Shard: shard, Replica: replica}}}
}

func promote(shard, replica uint64) *kvdpb.PlacementCommand {
	return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_PromoteReplica{PromoteReplica: &kvdpb.PromoteReplica{Shard: shard, Replica: replica}}}
}

// reloaded returns the state after a serialization round trip, as after a restart.
func reloaded(t *testing.T, s *State) *State {
	t.Helper()
	require.NoError(t, s.Check())
	again, err := StateFromProto(proto.CloneOf(s.Proto()))
	require.NoError(t, err)
	require.True(t, proto.Equal(s.Proto(), again.Proto()))
	return again
}

// Each phase of a rebuild survives a restart, and the new replica gets a new ID. The alarm lists
// the replicas that are still corrupt, and is cleared when the last one is rebuilt.
func TestReplicaRebuildSurvivesRestartsAndClearsCorruptAlarm(t *testing.T) {
	s := servingState(t, 3, "m")
	first, second := uint64(FirstShard), uint64(FirstShard+1)
	want(t, none, do(s, found(3, second, first, first)))
	want(t, none, do(s, found(3, second)))
	require.Equal(t, []uint64{first, second}, s.Alarms[0].Shards)
	want(t, none, do(s, &kvdpb.RaiseAlarm{Alarm: alarm(3, kvdpb.Alarm_CORRUPT, kvdpb.Alarm_REQUESTED)}))
	for n, shard := range []uint64{first, second} {
		d := s.Shards[shard]
		old := replicaOn(d, 3).Replica
		other := replicaOn(d, 2).Replica
		require.True(t, s.View(nil, 1).Corrupt(shard, 3))
		require.False(t, s.View(nil, 1).Corrupt(shard, 2))
		want(t, none, do(s, &kvdpb.RebuildReplica{Shard: shard, Config: d.Config, Replica: old}))
		want(t, none, do(s, &kvdpb.RebuildReplica{Shard: shard, Config: d.Config, Replica: old})) // a retry
		s = reloaded(t, s)
		d = s.Shards[shard]
		require.Equal(t, Rebuilding, Doing(s.View(nil, 1).Map, d))
		want(t, busy, do(s, &kvdpb.RebuildReplica{Shard: shard, Config: d.Config, Replica: other}))

		want(t, none, applyInEpoch(s, removeCommand(d, old)))
		s = reloaded(t, s)
		d = s.Shards[shard]
		require.True(t, d.ReplicaByID(old).Leaving)
		require.Equal(t, Rebuilding, Doing(s.View(nil, 1).Map, d))
		want(t, busy, do(s, &kvdpb.RebuildReplica{Shard: shard, Config: d.Config, Replica: old, Cancel: true}))
		require.True(t, s.View(nil, 1).Corrupt(shard, 3), "it is not out yet")

		want(t, none, applyInEpoch(s, drop(shard, old)))
		want(t, none, applyInEpoch(s, drop(shard, old))) // a retry
		s = reloaded(t, s)
		d = s.Shards[shard]
		require.Nil(t, d.ReplicaByID(old))
		fresh := replicaOn(d, 3)
		require.EqualValues(t, 4, fresh.Replica, "an id that was never used")
		require.EqualValues(t, 5, d.NextReplica)
		require.True(t, fresh.Joining && fresh.NonVoting && fresh.Rebuild)
		want(t, none, do(s, found(3, shard)))
		_, going := Rebuilds(d, 3, old)
		require.True(t, going)

		want(t, none, applyInEpoch(s, promote(shard, 4)))
		s = reloaded(t, s)
		d = s.Shards[shard]
		require.Empty(t, Doing(s.View(nil, 1).Map, d))
		fresh = replicaOn(d, 3)
		require.False(t, fresh.Joining || fresh.NonVoting || fresh.Rebuild)
		replica, going := Rebuilds(d, 3, old)
		require.EqualValues(t, 4, replica)
		require.False(t, going)
		require.False(t, s.View(nil, 1).Corrupt(shard, 3))
		require.Len(t, s.Alarms, 2-n, "the alarm ends with the last replica that differs")
	}
	require.Equal(t, kvdpb.Alarm_REQUESTED, s.Alarms[0].Cause, "what a client raised stands until it is disarmed")
}

// A rebuild can be canceled until the old replica starts leaving. After that, it is abandoned if
// the member is lost.
func TestReplicaRebuildEndsOnCancelOrMemberLoss(t *testing.T) {
	s := servingState(t, 3)
	shard := uint64(FirstShard)
	want(t, none, do(s, found(3, shard)))
	want(t, none, do(s, &kvdpb.RebuildReplica{Shard: shard, Replica: 3}))
	d := s.Shards[shard]
	want(t, stale, do(s, &kvdpb.RebuildReplica{Shard: shard, Config: d.Config - 1, Replica: 3, Cancel: true}))
	want(t, none, do(s, &kvdpb.RebuildReplica{Shard: shard, Config: d.Config, Replica: 3, Cancel: true}))
	want(t, stale, applyInEpoch(s, removeCommand(d, 3)))
	require.Empty(t, Doing(s.View(nil, 1).Map, s.Shards[shard]))
	require.True(t, s.View(nil, 1).Corrupt(shard, 3), "its data is as wrong as before")
	_, going := Rebuilds(s.Shards[shard], 3, 3)
	require.False(t, going)

	want(t, none, do(s, &kvdpb.RebuildReplica{Shard: shard, Config: s.Shards[shard].Config, Replica: 3}))
	want(t, none, applyInEpoch(s, removeCommand(s.Shards[shard], 3)))
	want(t, none, applyInEpoch(s, drop(shard, 3)))
	joining := replicaOn(s.Shards[shard], 3).Replica
	require.Equal(t, uint64(4), joining)
	v := s.View(nil, 1)
	gone := GiveUps(v, func(m uint64) bool { return m == 3 })
	require.Len(t, gone, 1)
	want(t, none, applyInEpoch(s, gone[0]))
	replica, going := Rebuilds(s.Shards[shard], 3, 3)
	require.False(t, going)
	require.Zero(t, replica)
	want(t, none, applyInEpoch(s, drop(shard, joining)))
	require.Nil(t, replicaOn(s.Shards[shard], 3), "it does not come back by itself")
	require.Empty(t, s.Alarms, "there is nothing left that differs")
	require.NoError(t, s.Check())
}

func TestInvalidReplicaRebuildIsRejected(t *testing.T) {
	s := servingState(t, 3)
	shard := uint64(FirstShard)
	ask := func(replica uint64) *kvdpb.PlacementResult {
		return do(s, &kvdpb.RebuildReplica{Shard: shard, Config: s.Shards[shard].Config, Replica: replica})
	}
	want(t, kvdpb.PlacementResult_NOT_FOUND, do(s, &kvdpb.RebuildReplica{Shard: 99, Replica: 1}))
	want(t, kvdpb.PlacementResult_NOT_FOUND, ask(9))
	want(t, stale, do(s, &kvdpb.RebuildReplica{Shard: shard, Config: 9, Replica: 1}))
	want(t, none, do(s, found(2, shard)))
	require.Contains(t, want(t, invalid, ask(3)).Reason, "intact")
	require.Contains(t, want(t, busy,
		do(s, &kvdpb.BeginSplit{Parent: shard, Generation: s.Shards[shard].Generation, Key: keyspace.User([]byte("m"))})).Reason, "corrupt")
	want(t, none, do(s, &kvdpb.ClearAlarm{Alarm: alarm(2, kvdpb.Alarm_CORRUPT, kvdpb.Alarm_REQUESTED), AnyCause: true}))
	// A split blocks a rebuild, because only the current replicas can create the initial copies of
	// the new shard.
	split := want(t, none, do(s, &kvdpb.BeginSplit{Parent: shard, Generation: s.Shards[shard].Generation, Key: keyspace.User([]byte("m"))}))
	require.Contains(t, want(t, busy, ask(3)).Reason, "split")
	want(t, none, do(s, &kvdpb.AbortSplit{Child: split.Descriptor_.Shard}))
	want(t, none, applyInEpoch(s, removeCommand(s.Shards[shard], 3)))
	want(t, busy, ask(2))
	want(t, none, applyInEpoch(s, drop(shard, 3)))
	want(t, none, applyInEpoch(s, removeCommand(s.Shards[shard], 2)))
	want(t, none, applyInEpoch(s, drop(shard, 2)))
	require.Contains(t, want(t, invalid, ask(1)).Reason, "only one")

	// An alarm about replicas that no longer exist is ignored.
	want(t, none, do(s, found(2, shard)))
	require.Empty(t, s.Alarms)
}

// A shard with a corrupt replica cannot start a merge. If corruption is found during a merge, the
// absorbed shard is removed from the alarm when the merge completes.
func TestCorruptReplicaBlocksNewMergeButNotMergeInProgress(t *testing.T) {
	for _, shard := range []uint64{2, 3} {
		s := servingState(t, 3, "m")
		want(t, none, do(s, found(3, shard)))
		require.Contains(t, want(t, busy, doMerge(s, mergeOf(2, 3))).Reason, "corrupt")
	}
	s := servingState(t, 3, "m")
	attempt := want(t, none, doMerge(s, mergeOf(2, 3))).Descriptor_.Merge.Attempt
	want(t, busy, do(s, &kvdpb.RebuildReplica{Shard: 3, Config: s.Shards[3].Config, Replica: 1}))
	want(t, none, do(s, found(3, 2, 3)))
	want(t, none, doMerge(s, &kvdpb.MergeSurrendered{Left: 2, Attempt: attempt}))
	want(t, none, doMerge(s, &kvdpb.MergeDone{Left: 2, Attempt: attempt}))
	require.Equal(t, []uint64{2}, s.Alarms[0].Shards)
	sound(t, s)
}
