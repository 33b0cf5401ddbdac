package backup

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/datadir"
)

func TestRestoreReplacesExistingDirectory(t *testing.T) {
	cfg := restoreConfig(t, snapshotFile(t, 20, &etcdfile.Contents{}, nil), "m1")
	former := func() *datadir.Dir {
		d, err := datadir.Open(cfg.DataDir)
		require.NoError(t, err)
		if d.Identity() == nil {
			require.NoError(t, d.WriteIdentity(datadir.Identity{ClusterID: 7, MemberID: 8, Name: "m1"}))
		}
		return d
	}
	d := former()
	_, err := Restore(t.Context(), cfg)
	require.ErrorContains(t, err, "it belongs to a member")
	cfg.Replace = true
	_, err = Restore(t.Context(), cfg)
	require.ErrorContains(t, err, "in use by another process")
	require.NoError(t, d.Close())

	tenant := filepath.Join(cfg.DataDir, datadir.TenantsName, "1-1")
	require.NoError(t, os.MkdirAll(tenant, 0o700))
	_, err = Restore(t.Context(), cfg)
	require.ErrorContains(t, err, "--discard-tenants")
	require.DirExists(t, tenant)
	cfg.DiscardTenants = true

	// A failed restore leaves the member's data in place.
	file := cfg.File
	cfg.File = snapshotWithInvalidRow(t)
	_, err = Restore(t.Context(), cfg)
	require.Error(t, err)
	stamp, err := datadir.Look(cfg.DataDir)
	require.NoError(t, err)
	require.EqualValues(t, 7, stamp.ClusterID)
	cfg.File = file

	// Simulate an earlier restore that crashed after renaming the old directory.
	require.NoError(t, os.Rename(cfg.DataDir, cfg.DataDir+".replaced"))
	for range 2 {
		done, err := Restore(t.Context(), cfg)
		require.NoError(t, err)
		stamp, err = datadir.Look(cfg.DataDir)
		require.NoError(t, err)
		require.EqualValues(t, done.ClusterID, stamp.ClusterID)
		entries, err := os.ReadDir(filepath.Dir(cfg.DataDir))
		require.NoError(t, err)
		require.Len(t, entries, 1, "what was replaced is gone")
	}
}
