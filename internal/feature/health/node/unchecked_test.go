package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestUnfinishedCorruptionCheckIsAWarning(t *testing.T) {
	warnings := uncheckedShards(&kvdpb.StatusResponse{Members: []*kvdpb.MemberStatus{
		{Name: "down"}, {Name: "m2", Report: &kvdpb.MemberReport{UncheckedShards: []uint64{4, 7}}},
	}})
	require.Len(t, warnings, 1)
	require.Equal(t, "the corruption check of 2 shards (4, 7) on m2 did not finish", warnings[0].What)
}
