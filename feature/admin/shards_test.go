package admin

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

type twoMembers struct{ Cluster }

func (twoMembers) Members() []*kvdpb.Member {
	return []*kvdpb.Member{{Id: 5, Name: "five"}, {Id: 6, Name: "six"}}
}

func (twoMembers) ActiveAlarms() []*kvdpb.Alarm { return nil }

func newServer() *server {
	return &server{ShardServiceConfig: ShardServiceConfig{Cluster: twoMembers{}, Alive: func(uint64) bool { return true }}}
}

func TestShardExplanationNamesDownMembersAndLostQuorum(t *testing.T) {
	s := newServer()
	shown := func(phase string, down ...bool) string {
		i := &kvdpb.ShardInfo{Phase: phase}
		for n, d := range down {
			i.Replicas = append(i.Replicas, &kvdpb.ShardReplica{MemberId: uint64(0xa + n), Down: d})
		}
		return s.explain(i)
	}
	require.Empty(t, shown("serving", false, false, false))
	require.Equal(t, "b is down; the other replicas serve the shard", shown("serving", false, true, false))
	require.Equal(t, "no majority, because a, c are down: the shard cannot be read or written", shown("following", true, false, true))
	require.Equal(t, "a is down; no owner responds; the replicas are electing one, and requests wait",
		shown("following", true, false, false))
	require.NotEmpty(t, shown("unknown", false))
}

func TestShardInfoDescribesOperationInProgress(t *testing.T) {
	s := newServer()
	d := &kvdpb.Descriptor{Shard: 4, Replicas: []*kvdpb.Replica{{Member: 5, Replica: 1}, {Member: 6, Replica: 2, NonVoting: true, Joining: true, Replaces: 1}}}
	i := s.info(router.ShardInfo{Descriptor: d, Operation: "move", Status: &kvdpb.ReplicaStatus{AppliedIndex: 340},
		Joining: &kvdpb.ReplicaStatus{AppliedIndex: 12}})
	require.Equal(t, "move five to six: copying (12 of 340)", i.Operation)
	require.True(t, i.Replicas[1].Joining)
	require.EqualValues(t, 5, i.Replicas[1].ReplacesMemberId)
	child := &kvdpb.Descriptor{Shard: 9, Parent: 4, Replicas: []*kvdpb.Replica{{Member: 5, Replica: 1}, {Member: 6, Replica: 2}}, Seeded: []uint64{6}}
	split := &kvdpb.Descriptor{Shard: 4, Replicas: []*kvdpb.Replica{{Member: 5, Replica: 1}, {Member: 6, Replica: 2}}}
	require.Equal(t, "split: copying to shard 9 (1 of 2)", s.info(router.ShardInfo{Descriptor: split, Operation: "split", Child: child}).Operation)
	d.Replicas[1] = &kvdpb.Replica{Member: 6, Replica: 2}
	d.Replicas[0].Rebuild = true
	require.Equal(t, "rebuild five: checking the others", s.info(router.ShardInfo{Descriptor: d, Operation: "rebuild"}).Operation)
	d.Replicas[0].Rebuild = false
	d.Replicas[0].Leaving = true
	require.Equal(t, "remove five: leaving", s.info(router.ShardInfo{Descriptor: d, Operation: "remove"}).Operation)
}

func TestBlockedShardIsNotListedAsServing(t *testing.T) {
	s := newServer()
	i := s.info(router.ShardInfo{
		Descriptor: &kvdpb.Descriptor{Shard: 4}, Status: &kvdpb.ReplicaStatus{Phase: "serving", AwaitedKeys: [][]byte{{1}}},
	})
	require.Equal(t, "blocked", i.Phase)
	require.Contains(t, i.Explanation, "cross-shard transaction")
}
