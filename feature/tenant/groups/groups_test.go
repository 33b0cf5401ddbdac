package groups

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRaftGroupIDsAreUniqueAcrossClusters(t *testing.T) {
	require.Equal(t, uint64(5), ID(HostCluster, 5))
	for _, cluster := range []uint32{0, 1, 7, math.MaxUint32} {
		for _, shard := range []uint64{1, 2, math.MaxUint32} {
			c, s := Split(ID(cluster, shard))
			require.Equal(t, cluster, c)
			require.Equal(t, shard, s)
		}
	}
}
