package scheduler

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// TestShardListStaysSortedAndEarlierSnapshotsDoNotChange applies random splits, aborts and owner
// changes. It checks that the incrementally maintained shard order matches a full sort, and that
// views returned earlier do not change.
func TestShardListStaysSortedAndEarlierSnapshotsDoNotChange(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		s := evenState(t, 3, rapid.IntRange(1, 40).Draw(rt, "shards"))
		type given struct {
			view *clusterstate.View
			live []*kvdpb.Descriptor
		}
		var views []given
		for range rapid.IntRange(1, 40).Draw(rt, "steps") {
			id := rapid.Uint64Range(clusterstate.FirstShard, s.NextShard).Draw(rt, "shard")
			d := s.Shards[id]
			switch rapid.SampledFrom([]string{"split", "confirm", "abort", "prefer", "look"}).Draw(rt, "step") {
			case "split":
				key := keyspace.User(rapid.SliceOfN(rapid.Byte(), 1, 5).Draw(rt, "key"))
				s.BeginSplit(&kvdpb.BeginSplit{Parent: id, Generation: d.GetGeneration(), Key: key})
			case "confirm":
				s.ConfirmSeed(&kvdpb.ConfirmSeed{Child: id, Member: rapid.Uint64Range(1, 3).Draw(rt, "member")})
			case "abort":
				s.AbortSplit(&kvdpb.AbortSplit{Child: id})
			case "prefer":
				s.PreferOwner(&kvdpb.PreferOwner{Shard: id, Member: 2})
			case "look":
				v := s.View(nil, 1)
				views = append(views, given{v, append([]*kvdpb.Descriptor{}, v.Map.Live()...)})
				require.NoError(rt, s.CheckOrder())
			}
		}
		require.NoError(rt, s.Check())
		for _, g := range views {
			require.Equal(rt, g.live, g.view.Map.Live())
		}
	})
}
