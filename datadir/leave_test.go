package datadir

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/version"
)

func TestDataDirectoryIsReusableOnlyAfterItsMemberLeft(t *testing.T) {
	d, err := Open(t.TempDir())
	require.NoError(t, err)
	require.Error(t, d.Leave(), "nobody is here")
	require.NoError(t, d.WriteIdentity(Identity{ClusterID: 1, MemberID: 2, Name: "a", Level: version.Newest}))
	require.NoError(t, os.MkdirAll(d.Join("shards", "7"), 0o700))
	require.NoError(t, os.MkdirAll(d.Join("lost+found"), 0o700))
	require.Error(t, d.Renew(), "its member may come back")
	require.NoError(t, d.Leave())
	require.NoError(t, d.Close())

	d, err = Open(d.Join())
	require.NoError(t, err)
	defer d.Close()
	require.True(t, d.Identity().Left)
	require.NoError(t, d.Renew())
	require.NoDirExists(t, d.Join("shards"))
	require.DirExists(t, d.Join("lost+found"))
	require.True(t, d.Identity().Left, "who begins here must join, also after a crash at this point")
	require.NoError(t, d.WriteIdentity(Identity{ClusterID: 1, MemberID: 3, Name: "a"}))
	require.False(t, d.Identity().Left)
	require.Error(t, d.WriteIdentity(Identity{ClusterID: 1, MemberID: 4}))
}
