package datadir

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/version"
)

func TestMarkerExistsFromLevel10On(t *testing.T) {
	path := t.TempDir()
	marker := filepath.Join(path, "member")
	d, err := Open(path)
	require.NoError(t, err)
	require.NoError(t, d.WriteIdentity(Identity{ClusterID: 1, MemberID: 2, Level: version.Level9}))
	require.NoFileExists(t, marker, "releases of level 9 reject a directory with the marker")
	require.NoError(t, d.Raise(version.Level10))
	require.FileExists(t, marker)
	require.NoError(t, d.Close())

	require.NoError(t, os.Remove(marker))
	_, err = Look(path)
	require.NoError(t, err)
	require.NoFileExists(t, marker, "Look changes nothing")
	for range 2 {
		d, err = Open(path)
		require.NoError(t, err)
		require.FileExists(t, marker, "Open completes a raise that a crash interrupted")
		require.NoError(t, d.Close())
	}
}

func TestMarkerWithoutIdentityFileIsNotMistakenForEtcd(t *testing.T) {
	path := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(path, "member"), nil, 0o600))
	_, err := Open(path)
	require.ErrorContains(t, err, "the file kvd.json that identifies the member is missing")
}
