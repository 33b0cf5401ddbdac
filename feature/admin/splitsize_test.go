package admin

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// threeReplicas returns shards whose replicas are spread evenly over the members.
func threeReplicas(shards, members int) (all []*kvdpb.Descriptor) {
	for i := range shards {
		d := &kvdpb.Descriptor{}
		for j := range 3 {
			d.Replicas = append(d.Replicas, &kvdpb.Replica{Member: uint64((3*i+j)%members + 1)})
		}
		all = append(all, d)
	}
	return all
}

func TestSplitSizeGrowsWithShardsPerMember(t *testing.T) {
	for _, c := range []struct{ shards, members, want int }{{0, 3, 1}, {1, 3, 1}, {4, 3, 4}, {100, 3, 8}, {4, 12, 1}, {20, 12, 5}} {
		require.EqualValues(t, c.want, grownSplitBytes(1, threeReplicas(c.shards, c.members)), "%+v", c)
	}
}

func TestDefaultSplitSizeYieldsEightShardsFor30GB(t *testing.T) {
	const step = 64 << 20
	sizes := []int64{0}
	for stored := int64(0); stored < 30e9; stored += step {
		// Random keys: each shard grows in proportion to its size.
		for i := range sizes {
			sizes[i] += int64(step * float64(sizes[i]+1) / float64(stored+1))
		}
		if i := slices.Index(sizes, slices.Max(sizes)); sizes[i] > grownSplitBytes(512<<20, threeReplicas(len(sizes), 3)) {
			sizes[i] /= 2
			sizes = append(sizes, sizes[i])
		}
	}
	require.Len(t, sizes, 8)
}

func TestSettingsShowTheSplitSizeThatIsInEffect(t *testing.T) {
	shards := map[uint64]*kvdpb.Descriptor{}
	for i, d := range threeReplicas(4, 3) {
		d.Shard, d.Start, d.End = uint64(i+1), []byte{byte(i)}, []byte{byte(i + 1)}
		shards[d.Shard] = d
	}
	v := &clusterstate.View{Map: clusterstate.NewMap(1, shards)}
	require.Equal(t, "2GiB", withClusterDefault(v, clusterstate.Setting{Name: "split-bytes", Value: "512MiB"}).Value)
	explicit := withClusterDefault(v, clusterstate.Setting{Name: "split-bytes", Value: "1GiB", Set: true})
	require.Equal(t, []string{"1GiB", "2GiB"}, []string{explicit.Value, explicit.Default})
}

func TestShardLimitFollowsDisksAndQuotasOnlyIfShardsMayMove(t *testing.T) {
	var sizes memberSizes
	limit := func(members int, disk int64) int64 {
		all, reports := []*kvdpb.Member{}, map[uint64]timedReport{}
		for id := range uint64(members) {
			all, reports[id] = append(all, &kvdpb.Member{Id: id}), timedReport{report: &kvdpb.LoadReport{DiskBytes: disk, QuotaBytes: 2 << 30}}
		}
		sizes = sizes.with(all, reports)
		return sizes.shardLimit(min(members, 3))
	}
	require.EqualValues(t, 8<<30, limit(1, 16<<30))
	require.EqualValues(t, 1<<30, limit(3, 16<<30))
	require.EqualValues(t, 1<<30, limit(3, 1<<20), "another program fills the disks")
	require.EqualValues(t, 128<<20, limit(4, 16<<30))
}
