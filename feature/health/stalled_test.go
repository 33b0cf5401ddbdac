package health

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestCopyingAnUnrelatedShardDoesNotHideAStalledOperation(t *testing.T) {
	all := map[uint64]*kvdpb.Descriptor{7: {Replicas: []*kvdpb.Replica{{Member: 1}}}, 8: {Replicas: []*kvdpb.Replica{{Member: 2}}}}
	for _, step := range []pendingStep{{shard: 7}, {member: 1}} {
		require.True(t, step.waitsFor(all, []uint64{7}))
		require.False(t, step.waitsFor(all, []uint64{8, 9}))
	}
}
