package placement

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestUpdateRejectsForceNewCluster(t *testing.T) {
	cmd := &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_ForceNewCluster{ForceNewCluster: &kvdpb.ForceNewCluster{Member: 1}}}
	require.Error(t, updatable(cmd))
}
