package certfile

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"

	"github.com/kvd-io/kvd/internal/testutil"
)

func TestDetectsWhenPeerPortTrustsTheClientCA(t *testing.T) {
	trusting := func(cas ...[]byte) *transport.TLSInfo {
		path := filepath.Join(t.TempDir(), "ca.crt")
		require.NoError(t, os.WriteFile(path, slices.Concat(cas...), 0o600))
		return &transport.TLSInfo{TrustedCAFile: path}
	}
	a, namesake, b := testutil.NewCA(t, "a"), testutil.NewCA(t, "a"), testutil.NewCA(t, "b")
	below := a.Issue(t, "below")

	require.True(t, PeerPortAcceptsClients(trusting(a.PEM), trusting(a.PEM)), "a copy of the same CA")
	require.True(t, PeerPortAcceptsClients(trusting(b.PEM, a.PEM), trusting(namesake.PEM, a.PEM)), "bundles that overlap")
	require.True(t, PeerPortAcceptsClients(trusting(below.PEM), trusting(a.PEM)), "the peer CA issued the client CA")
	require.False(t, PeerPortAcceptsClients(trusting(a.PEM), trusting(below.PEM)), "the client CA issued the peer CA")
	require.False(t, PeerPortAcceptsClients(trusting(a.PEM), trusting(namesake.PEM)), "the same name with another key")
	require.False(t, PeerPortAcceptsClients(&transport.TLSInfo{}, trusting(a.PEM)), "clients have no certificates")

	restricted := trusting(a.PEM)
	restricted.AllowedCNs = []string{"member"}
	require.False(t, PeerPortAcceptsClients(trusting(a.PEM), restricted))
}
