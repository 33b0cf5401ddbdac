package clusterstate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

func TestHistoryOutlastsARecoveryAfterALongOutage(t *testing.T) {
	now := time.UnixMilli(1e12)
	shards := []*kvdpb.Descriptor{{Shard: 2, Generation: 1, Start: keyspace.Min(), End: keyspace.Max(), Replicas: []*kvdpb.Replica{{Member: 1, Replica: 1}}}}
	times, _ := Times{}.with(PointInTime{50, now.Add(-24 * time.Hour).UnixMilli()})
	old := &kvdpb.PlacementState{
		Initialized: true, ClusterId: 1, Level: uint32(version.Level11), NextShard: 3, WindowEnd: 100, Shards: shards, Times: times.blocks,
		Members: []*kvdpb.Member{{Id: 1, Replica: 1, Votes: true}}, Alarms: []*kvdpb.Alarm{{Member: 1, Type: kvdpb.Alarm_NO_SPACE}},
	}
	p, revision, err := (&Recovery{Shards: shards, Leader: 1, Lossy: true, Bump: func(int64) int64 { return 1000 }, Now: now}).Apply(old)
	require.NoError(t, err)
	require.Equal(t, revision, p.CompactRevision)
	s, err := StateFromProto(p)
	require.NoError(t, err)
	s.dropUnretainedHistory()
	v := &View{
		level: s.Level, CompactRevision: revision, historyFloor: s.historyFloor, times: s.times, lastRecovery: s.lastRecovery,
		Settings: &kvdpb.ClusterSettings{},
	}
	require.Zero(t, v.NextFloor(now.Add(59*time.Minute)))
	require.EqualValues(t, 50, v.NextFloor(now.Add(61*time.Minute)))

	s.compactRevision++ // the operator compacts to free space
	s.dropUnretainedHistory()
	require.Equal(t, s.compactRevision, s.historyFloor)
}
