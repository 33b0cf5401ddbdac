package clusterstate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// testInit returns the bootstrap entry of a cluster whose members have the IDs 1 to members.
func testInit(t testing.TB, members int, splitKeys ...string) *kvdpb.PlacementInit {
	t.Helper()
	return testutil.InitCluster(t, FirstShards, members, splitKeys...)
}

const (
	none      = kvdpb.PlacementResult_NONE
	stale     = kvdpb.PlacementResult_STALE
	notFound  = kvdpb.PlacementResult_NOT_FOUND
	invalid   = kvdpb.PlacementResult_INVALID
	compacted = kvdpb.PlacementResult_COMPACTED
	deposed   = kvdpb.PlacementResult_DEPOSED
)

// do applies a command in the current epoch.
func do(s *State, c any) *kvdpb.PlacementResult {
	cmd := Command(c)
	cmd.Epoch = s.Own.Epoch
	return s.Apply(cmd)
}

func want(t *testing.T, r kvdpb.PlacementResult_Rejection, res *kvdpb.PlacementResult) *kvdpb.PlacementResult {
	t.Helper()
	require.Equal(t, r, res.Rejection, res.Reason)
	return res
}

// servingState returns the state of a cluster whose member 1 owns the placement group.
func servingState(t *testing.T, members int, splitKeys ...string) *State {
	t.Helper()
	s := NewState()
	want(t, none, do(s, testInit(t, members, splitKeys...)))
	want(t, none, do(s, &kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 10}))
	want(t, none, do(s, &kvdpb.PlacementServing{Epoch: 1, WindowEnd: 100}))
	return s
}
