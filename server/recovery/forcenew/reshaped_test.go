package forcenew

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestCommitsAreUncheckedIfTwoRangesWereInOneShard(t *testing.T) {
	rebuilt := described(5, 3, "m", "")
	rebuilt.Restored = true
	for name, x := range map[string]struct {
		// stale is the replica at revision 5, and newer the one at revision 9. right is what the
		// cluster state has next to newer.
		stale, newer, right *kvdpb.Descriptor
		unchecked           int64
	}{
		"merge and split":     {described(3, 1, "m", ""), described(2, 3, "", "m"), described(4, 3, "m", ""), 9},
		"split":               {described(2, 1, "", ""), described(2, 2, "", "m"), described(3, 2, "m", ""), 9},
		"unrelated neighbor":  {described(3, 1, "m", ""), described(2, 3, "", "m"), described(3, 1, "m", ""), 0},
		"an earlier recovery": {described(3, 1, "m", ""), described(4, 3, "", "m"), rebuilt, 0},
	} {
		t.Run(name, func(t *testing.T) {
			state := &kvdpb.PlacementState{
				Initialized: true, Shards: []*kvdpb.Descriptor{x.newer, x.right}, Members: []*kvdpb.Member{{Id: 1, Replica: 1}, {Id: 2, Replica: 2}},
			}
			var found []*survivor
			for i, d := range []*kvdpb.Descriptor{x.stale, x.newer} {
				id := uint64(i + 1)
				r := logged(id, 5+id, 1)
				r.Shard, r.Range, r.Revision = d.Shard, d, int64(5+4*i)
				s := &kvdpb.ClusterSurvey{Member: id, State: state, Placement: logged(id, 1, 1), Shards: []*kvdpb.ReplicaSurvey{r}}
				found = append(found, &survivor{s, id})
			}
			trace := func(_ context.Context, _ uint64, req *kvdpb.TraceRequest) (*kvdpb.TraceResponse, error) {
				resp := &kvdpb.TraceResponse{}
				for id := range req.Replicas {
					resp.Shards = append(resp.Shards, &kvdpb.ShardTrace{Shard: id, Horizon: new(int64(0)), Children: []uint64{9}})
				}
				return resp, nil
			}
			got, err := newClusterPlan(0, found).findPartial(t.Context(), trace)
			require.NoError(t, err)
			require.Equal(t, x.unchecked, got.Unchecked)
			require.Equal(t, x.unchecked != 0, got.Whole() == 5)
		})
	}
}
