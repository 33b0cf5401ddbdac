package joining

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/multiraft/peer"
)

func TestMemberAtAnotherOnesAddressDoesNotRespondForIt(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	mesh, err := peer.New(peer.Config{
		ClusterID: 9, MemberID: 2, Listeners: []net.Listener{l},
		Addresses: func(uint64) []string { return nil }, Began: func(uint64) bool { return true },
	})
	require.NoError(t, err)
	t.Cleanup(mesh.Close)
	require.NoError(t, mesh.Start())
	responds := func(cluster, member uint64) bool {
		ok, err := (&Identity{Cluster: cluster, Member: 1}).Responds(t.Context(), &config.Config{}, member, []string{"http://" + l.Addr().String()})
		require.NoError(t, err)
		return ok
	}
	require.True(t, responds(9, 2))
	require.False(t, responds(9, 3))
	require.False(t, responds(8, 2))
}
