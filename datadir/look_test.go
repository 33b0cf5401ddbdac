package datadir

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMemberIdentityIsReadWithoutCreatingOrLockingDirectory(t *testing.T) {
	path := filepath.Join(t.TempDir(), "d")
	identity, err := Look(path)
	require.NoError(t, err)
	require.Nil(t, identity)
	require.NoDirExists(t, path)

	dir, err := Open(path)
	require.NoError(t, err)
	defer dir.Close()
	require.NoError(t, dir.WriteIdentity(Identity{ClusterID: 1, MemberID: 2, Name: "m1"}))
	identity, err = Look(path)
	require.NoError(t, err, "although it is in use")
	require.Equal(t, "m1", identity.Name)

	require.NoError(t, os.WriteFile(dir.Join(identityName), []byte("{}"), 0o600))
	_, err = Look(path)
	require.ErrorContains(t, err, "is not valid")
}
