package metrics

import (
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer"
)

func TestRemovedMemberIsOmittedFromPeerMetrics(t *testing.T) {
	sources := fakeSources(&multiraft.Stats{})
	const down, removed = 0xdef, 0x123
	sources.Peers = func() []peer.Status { return []peer.Status{{Member: removed}, {Member: down}} }
	require.NoError(t, testutil.CollectAndCompare(New(sources), strings.NewReader(`
# HELP etcd_network_active_peers The current number of active peer connections.
# TYPE etcd_network_active_peers gauge
etcd_network_active_peers{Local="abc",Remote="def"} 0
`), "etcd_network_active_peers"))
}
