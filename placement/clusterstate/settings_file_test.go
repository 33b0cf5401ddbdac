package clusterstate

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestClusterSettingInAMembersFilePointsToKvctl(t *testing.T) {
	path := filepath.Join(t.TempDir(), "kvd.yaml")
	for _, s := range Settings(&kvdpb.ClusterSettings{}) {
		require.NoError(t, os.WriteFile(path, []byte(s.Name+": 3"), 0o600))
		cfg, err := config.FromFile(path)
		require.NoError(t, err)
		require.Len(t, cfg.Warnings, 1)
		require.Contains(t, cfg.Warnings[0].Reason, "kvctl cluster settings set "+s.Name, "add it to clusterSettings in config")
	}
}
