package integrity

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A replica that has missed the first write of its shard is behind, not corrupt.
func TestCorruptionCheckComparesOnlyLeasesIfShardHasNoWrites(t *testing.T) {
	wrong := func(revision int64, other *kvdpb.HashAnswer) map[uint64]bool {
		c, own := &comparison{revision: revision, own: 1, replicas: 3, hashes: hashes{}, leases: hashes{}}, &kvdpb.HashAnswer{}
		c.add(1, own, own)
		c.add(2, other, own)
		c.add(3, other, own)
		return c.wrong()
	}
	require.Empty(t, wrong(0, &kvdpb.HashAnswer{Hash: 7}))
	require.Contains(t, wrong(0, &kvdpb.HashAnswer{LeaseHash: 7}), uint64(1))
	require.Contains(t, wrong(2, &kvdpb.HashAnswer{Hash: 7}), uint64(1))
}
