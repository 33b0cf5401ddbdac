package clusterstate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// scalingState returns a new cluster whose default replica count grows with its size (see package
// replication).
func scalingState(t *testing.T, members int) *State {
	s, entry := NewState(), testInit(t, members)
	for i, m := range entry.Members {
		m.Votes = i < MaxVoters
	}
	want(t, none, do(s, replication.WithScalingDefault(entry, false)))
	require.NoError(t, s.Check())
	s.Level = version.Level5
	want(t, none, do(s, &kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 10}))
	want(t, none, do(s, &kvdpb.PlacementServing{Epoch: 1, WindowEnd: 100}))
	return s
}

func wantedReplicas(s *State) int { return s.View(nil, 1).WantedReplicas() }

func TestDefaultReplicaCountGrowsToFiveOnlyInNewClusters(t *testing.T) {
	for i, replicas := range []int{1, 2, 3, 3, 5, 5, 5} {
		members := i + 1
		s := scalingState(t, members)
		require.Equal(t, replicas, wantedReplicas(s))
		require.Len(t, s.Shards[FirstShard].Initial, replicas)
		for _, set := range []uint32{3, 5} {
			s.Elastic.Settings = &kvdpb.ClusterSettings{Replicas: &set}
			require.Equal(t, min(int(set), members), wantedReplicas(s))
		}
		require.Equal(t, min(3, members), wantedReplicas(servingState(t, members)), "created by an earlier release")
	}
}

func TestReplicaCountRisesToFiveOnceFiveMembersVote(t *testing.T) {
	for zones, replicas := range map[string]int{
		"-----": 5, "abcab": 5, "aaaaa": 5, "abcaab": 5,
		"----\x00": 3, // the fifth member was never started
		"abcaa":    3, // zone a would hold three of five replicas
	} {
		s := scalingState(t, 1)
		publish(t, s, 1, rune(zones[0]))
		for i, zone := range zones[1:] {
			join(t, s, uint64(i)+2, zone)
		}
		require.Equal(t, replicas, wantedReplicas(s), "%q", zones)
	}
}

func TestReplicaCountFallsAsMembersAreRemoved(t *testing.T) {
	s := scalingState(t, 5)
	for id := 5; id > 1; id-- {
		want(t, none, s.RemoveMember(&kvdpb.RemoveMember{Id: uint64(id)}))
		require.Equal(t, id-1, wantedReplicas(s))
	}
}

func TestDefaultReplicaCountSurvivesForceNewCluster(t *testing.T) {
	for _, empty := range []bool{false, true} {
		s := scalingState(t, 5)
		want(t, none, s.forceNewCluster(&kvdpb.ForceNewCluster{Member: 5, EmptyShard: empty}))
		for i, replicas := range []int{2, 3, 3, 5} {
			join(t, s, uint64(i)+10, '-')
			require.Equal(t, replicas, wantedReplicas(s))
		}
	}
}

func TestScalingDefaultBecomesAFieldAtLevel8(t *testing.T) {
	for scales, s := range map[bool]*State{true: scalingState(t, 5), false: servingState(t, 5)} {
		require.False(t, s.Elastic.replicasScale)
		want(t, none, s.raiseLevel(&kvdpb.RaiseLevel{Level: uint32(version.Level8), Members: s.Everybody()}))
		s.Shards[FirstShard].Config = 0
		var stored kvdpb.PlacementState
		s.elasticMeta(&stored)
		s.setElasticMeta(&stored)
		require.Equal(t, scales, s.View(nil, 1).ReplicasScale())
	}

	tenant, entry := NewState(), testInit(t, 3)
	entry.Level = uint32(version.Level8)
	want(t, none, do(tenant, replication.WithScalingDefault(entry, true)))
	require.True(t, tenant.View(nil, 1).ReplicasScale())
	require.Zero(t, tenant.Shards[FirstShard].Config)
}
