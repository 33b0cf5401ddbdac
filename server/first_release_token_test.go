package server

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config"
)

// kvd's first release parsed the cluster token 0123 in a configuration file as 83. Two members
// bootstrap with the token 83. The third member, which reads the token as 0123, must be able to
// join them later and to restart.
func TestMemberJoinsEvenIfOlderReleaseReadClusterTokenAsNumber(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	defer c.stop(0, 1, 2)
	c.startWith(t, func(cfg *config.Config) { cfg.InitialClusterToken = "83" }, 0, 1)
	put := func(i int, value string) {
		_, err := c.client(t, i).Put(t.Context(), "k", value)
		require.NoError(t, err)
	}
	put(0, "before")

	file := filepath.Join(t.TempDir(), "kvd.yaml")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, `name: m2
data-dir: %s
initial-cluster: %s
initial-cluster-token: 0123
listen-peer-urls: %s
initial-advertise-peer-urls: %[3]s
listen-client-urls: %s
advertise-client-urls: %[4]s
unsafe-no-fsync: true
block-cache-bytes: 16MiB
election-timeout: 5s
`, filepath.Join(c.dir, "m2"), c.initial, c.peers[2], c.clients[2]), 0o600))
	for _, value := range []string{"with three", "again"} {
		c.startWith(t, func(cfg *config.Config) {
			read, err := config.FromFile(file)
			require.NoError(t, err)
			require.Equal(t, "0123", read.InitialClusterToken)
			read.Logger = cfg.Logger
			*cfg = *read
		}, 2)
		put(2, value)
		got, err := c.client(t, 0).Get(t.Context(), "k")
		require.NoError(t, err)
		require.Equal(t, value, string(got.Kvs[0].Value))
		c.stop(2)
	}
}
