package placement

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A joining replica on a lost member is removed, so that it does not block its shard. A replica
// that already votes is kept.
func TestReplicaAdditionToUnreachableMemberIsCanceled(t *testing.T) {
	s := clusterstate.NewState()
	in := &kvdpb.PlacementInit{ClusterId: 9}
	for i := range uint64(4) {
		in.Members = append(in.Members, &kvdpb.Member{Id: i + 1, Replica: i + 1, Name: fmt.Sprint("m", i+1), PeerUrls: []string{fmt.Sprint("http://p", i)}})
	}
	d := &kvdpb.Descriptor{Shard: clusterstate.FirstShard, Start: keyspace.Min(), End: keyspace.Max(), Generation: 1,
		Replicas: []*kvdpb.Replica{{Member: 1, Replica: 1}, {Member: 2, Replica: 2}, {Member: 3, Replica: 3}}}
	d.Initial = d.Replicas
	in.Shards = []*kvdpb.Descriptor{d}
	require.Equal(t, kvdpb.PlacementResult_NONE, s.Apply(clusterstate.Command(in)).Rejection)
	lost := map[uint64]bool{}
	decide := func() []*kvdpb.PlacementCommand {
		return clusterstate.GiveUps(s.View(nil, 1), func(m uint64) bool { return lost[m] })
	}
	require.Equal(t, kvdpb.PlacementResult_NONE, s.AddReplica(&kvdpb.AddReplica{Shard: clusterstate.FirstShard, Member: 4, Replaces: 3}).Rejection)
	require.Empty(t, decide())
	lost[3] = true
	require.Empty(t, decide(), "the replica that it replaces may be dead")
	lost[4] = true
	given := decide()
	require.Len(t, given, 1)
	require.Equal(t, kvdpb.PlacementResult_NONE, s.RemoveReplica(given[0].GetRemoveReplica()).Rejection)
	require.Empty(t, decide(), "it leaves by now")
	require.Equal(t, kvdpb.PlacementResult_NONE, s.DropReplica(&kvdpb.DropReplica{Shard: clusterstate.FirstShard, Replica: 4}).Rejection)
	require.Len(t, s.Shards[clusterstate.FirstShard].Replicas, 3, "the one that was to be replaced stays")
	require.False(t, s.Shards[clusterstate.FirstShard].ReplicaByID(3).Leaving)

	lost[4] = false
	require.Equal(t, kvdpb.PlacementResult_NONE, s.AddReplica(&kvdpb.AddReplica{Shard: clusterstate.FirstShard,
		Config: s.Shards[clusterstate.FirstShard].Config, Member: 4, Replaces: 3}).Rejection)
	joined := s.Shards[clusterstate.FirstShard].Replicas[3].Replica
	require.Greater(t, joined, uint64(4), "ids never come back")
	require.Equal(t, kvdpb.PlacementResult_NONE, s.PromoteReplica(&kvdpb.PromoteReplica{Shard: clusterstate.FirstShard, Replica: joined}).Rejection)
	lost[4] = true
	require.Empty(t, decide(), "past the point of no return")

	const lostAfter = time.Minute
	a, now := absences{}, time.Unix(100, 0)
	alive := false
	look := func(at time.Time) bool {
		a.observeMembers(in.Members[:1], func(uint64) bool { return alive }, at)
		return a.away(1, at, lostAfter)
	}
	require.False(t, look(now))
	require.False(t, look(now.Add(lostAfter-1)))
	require.True(t, look(now.Add(lostAfter)))
	alive = true
	require.False(t, look(now.Add(lostAfter)))
	alive = false
	require.False(t, look(now.Add(2*lostAfter)), "the count restarts")
	require.Contains(t, a.among(in.Members), uint64(1))
	require.Empty(t, a.among(in.Members[1:]), "a removed member is missed")
}
