package clusterstate

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// threeMembers returns the state of a cluster with three members and two shards.
func threeMembers(t *testing.T) (*State, []*kvdpb.Member) {
	t.Helper()
	c, err := Bootstrap("a=http://127.0.0.1:1,b=http://127.0.0.1:2,c=http://127.0.0.1:3", "t", [][]byte{[]byte("m")})
	require.NoError(t, err)
	s := NewState()
	res := s.Apply(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_Init{Init: c.Init}})
	require.Equal(t, kvdpb.PlacementResult_NONE, res.Rejection, res.Reason)
	return s, c.Members
}

func forced(s *State, c *kvdpb.ForceNewCluster) *kvdpb.PlacementResult {
	return s.Apply(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_ForceNewCluster{ForceNewCluster: c}})
}

// After --force-new-cluster, one member holds the only replica of each shard. The cluster continues
// above all revisions that clients may have seen, and new members get unused replica IDs.
func TestForceNewClusterLeavesOneMemberWithAllShards(t *testing.T) {
	s, members := threeMembers(t)
	me, other := members[1], members[0]
	require.Equal(t, kvdpb.PlacementResult_NONE,
		s.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: 99, PeerUrls: []string{"http://127.0.0.1:9"}}}).Rejection)
	for _, id := range []uint64{other.Id, me.Id} {
		s.raiseAlarm(&kvdpb.RaiseAlarm{Alarm: &kvdpb.Alarm{Member: id, Type: kvdpb.Alarm_NO_SPACE}})
	}
	require.Equal(t, kvdpb.PlacementResult_NONE, s.PreferOwner(&kvdpb.PreferOwner{Shard: FirstShard, Member: other.Id}).Rejection)

	c := &kvdpb.ForceNewCluster{Member: me.Id, Revision: 1000, CompactRevision: 700}
	res := forced(s, c)
	require.Equal(t, kvdpb.PlacementResult_NONE, res.Rejection, res.Reason)
	require.NoError(t, s.Check())
	require.Len(t, s.Members, 1)
	require.True(t, s.Members[me.Id].Votes)
	require.Len(t, s.Elastic.removed, 3)
	require.Len(t, s.Alarms, 1)
	require.EqualValues(t, 700, s.compactRevision)
	require.Greater(t, s.WindowEnd, int64(1000+forcedWindow))
	highest := uint64(0)
	for id, d := range s.Shards {
		require.Len(t, d.Replicas, 1, "shard %d", id)
		require.Equal(t, me.Id, d.Replicas[0].Member)
		require.Len(t, d.Initial, 1)
		require.EqualValues(t, 4, d.NextReplica, "ids of replicas are not given twice")
		require.Zero(t, d.PreferredOwner)
		highest = max(highest, d.Replicas[0].Replica)
	}
	require.Positive(t, highest)

	// The state survives serialization.
	again, err := StateFromProto(s.Proto())
	require.NoError(t, err)
	require.True(t, proto.Equal(s.Proto(), again.Proto()))

	// New members can be added, but removed members cannot return.
	require.Equal(t, kvdpb.PlacementResult_NOT_FOUND, s.AddMember(&kvdpb.AddMember{Member: other}).Rejection)
	require.Equal(t, kvdpb.PlacementResult_NONE, s.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: 100, PeerUrls: other.PeerUrls}}).Rejection)
	require.EqualValues(t, 5, s.Members[100].Replica, "after those of four members")

	// Forcing a new cluster again removes the new member.
	require.Equal(t, kvdpb.PlacementResult_NONE, forced(s, c).Rejection)
	require.Len(t, s.Members, 1)
}

// The new shard of a split in progress becomes live if the surviving member already has its initial
// copy of the data (seed). Otherwise the new shard waits until that member confirms a seed.
func TestForceNewClusterCompletesSplitOnceSurvivorHasDataOfNewShard(t *testing.T) {
	for _, seeded := range []bool{true, false} {
		s, members := threeMembers(t)
		me := members[2].Id
		parent := s.Shards[FirstShard]
		res := s.BeginSplit(&kvdpb.BeginSplit{Parent: FirstShard, Generation: parent.Generation, Key: keyspace.User([]byte("d"))})
		require.Equal(t, kvdpb.PlacementResult_NONE, res.Rejection, res.Reason)
		child := res.Descriptor_.Shard
		who := members[0].Id
		if seeded {
			who = me
		}
		require.Equal(t, kvdpb.PlacementResult_NONE, s.ConfirmSeed(&kvdpb.ConfirmSeed{Child: child, Member: who}).Rejection)
		require.Equal(t, kvdpb.Descriptor_SEEDING, s.Shards[child].Phase)

		require.Equal(t, kvdpb.PlacementResult_NONE, forced(s, &kvdpb.ForceNewCluster{Member: me}).Rejection)
		require.NoError(t, s.Check())
		if seeded {
			require.Equal(t, kvdpb.Descriptor_LIVE, s.Shards[child].Phase)
			require.Equal(t, s.Shards[child].Start, s.Shards[FirstShard].End)
			continue
		}
		require.Equal(t, kvdpb.Descriptor_SEEDING, s.Shards[child].Phase)
		require.Empty(t, s.Shards[child].Seeded, "nobody who is left has one")
		require.Equal(t, kvdpb.PlacementResult_NONE, s.ConfirmSeed(&kvdpb.ConfirmSeed{Child: child, Member: me}).Rejection)
		require.Equal(t, kvdpb.Descriptor_LIVE, s.Shards[child].Phase)
	}
}

func TestInvalidForceNewClusterIsRejected(t *testing.T) {
	s, members := threeMembers(t)
	me := members[0].Id
	before := proto.CloneOf(s.Proto())
	for _, c := range []*kvdpb.ForceNewCluster{
		{Member: 5}, {Member: me, Revision: -1}, {Member: me, Revision: math.MaxInt64}, {Member: me, Revision: 5, CompactRevision: 6},
	} {
		require.NotEqual(t, kvdpb.PlacementResult_NONE, forced(s, c).Rejection, "%v", c)
	}
	d := proto.CloneOf(s.Shards[FirstShard])
	d.Replicas = d.Replicas[1:]
	if d.Replicas[0].Member == me {
		d.Replicas = d.Replicas[1:]
	}
	lacks := 0
	for _, m := range members {
		if replicaOn(d, m.Id) == nil {
			lacks++
			with, _ := threeMembers(t)
			with.setShard(d)
			require.Equal(t, kvdpb.PlacementResult_NOT_FOUND, forced(with, &kvdpb.ForceNewCluster{Member: m.Id}).Rejection)
			require.Len(t, with.Members, 3)
		}
	}
	require.Positive(t, lacks)
	require.True(t, proto.Equal(before, s.Proto()), "a refusal changes nothing")
	require.Equal(t, kvdpb.PlacementResult_NOT_FOUND, forced(NewState(), &kvdpb.ForceNewCluster{Member: me}).Rejection)
}

// A merge that is still in its copying phase is aborted, because the left shard's copy may hold
// writes that the right shard's surviving replica lacks.
func TestForceNewClusterAbortsMergeThatIsStillCopying(t *testing.T) {
	s := servingState(t, 3, "c", "m") // shards 2, 3, 4
	m := want(t, none, doMerge(s, mergeOf(2, 3))).Descriptor_.Merge
	me := s.Shards[2].Replicas[1].Member
	require.Equal(t, none, forced(s, &kvdpb.ForceNewCluster{Member: me}).Rejection)
	sound(t, s)
	for _, id := range []uint64{2, 3} {
		require.Equal(t, kvdpb.Merge_ABORTING, s.Shards[id].Merge.GetPhase(), "shard %d", id)
	}
	want(t, none, doMerge(s, &kvdpb.MergeAborted{Left: 2, Attempt: m.Attempt}))
	require.Contains(t, s.Shards[2].MergeFailure.GetReason(), "one member")
}
