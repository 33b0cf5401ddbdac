package upgrade

import (
	"flag"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/tests/traffic"
)

var shardMB = flag.Int("shard", 200, "the `megabytes` of the shard of TestLargeShard; 1000 is as large as shards become")

// TestLargeShard restarts each member of a cluster with a large shard as soon as kvctl allows it,
// even if the previous member is still catching up. No client may see an error or wait more than a
// second, and no data may be lost.
func TestLargeShard(t *testing.T) {
	build := today(t)
	c := testcluster.Start(t, cluster.Options{Binary: build.Kvd, Members: 3})
	conns := []*clientv3.Client{testcluster.Client(t, c), testcluster.Client(t, c)}
	// Keep all data in one shard, however large it grows.
	_, err := c.Kvctl(t.Context(), build.Kvctl, "cluster", "settings", "set", "split-by-size", "off")
	require.NoError(t, err)
	cargo := traffic.NewCargo(conns[0], 1)
	require.NoError(t, cargo.Load(t.Context(), *shardMB))
	company, err := traffic.Accompany(t.Context(), c.Dir, conns, 1, 10*time.Millisecond)
	require.NoError(t, err)
	defer company.Close()
	for _, m := range c.Members {
		began := time.Now()
		_, err := c.Kvctl(t.Context(), build.Kvctl, "member", "safe-to-stop", "--wait", m.Name)
		require.NoError(t, err)
		waited := time.Since(began)
		require.NoError(t, m.Stop(t.Context()))
		require.NoError(t, cargo.Load(t.Context(), *shardMB/8))
		require.NoError(t, m.Start())
		t.Logf("%s: allowed after %v, away for %v", m.Name, waited, time.Since(began)-waited)
	}
	_, err = c.Kvctl(t.Context(), build.Kvctl, "member", "safe-to-stop", "--wait", c.Members[0].Name)
	require.NoError(t, err)
	company.Rest()
	require.Eventually(t, func() bool { return company.Watchers.CaughtUp() == nil }, time.Minute, 50*time.Millisecond)
	verdict, err := company.Judge(true)
	t.Log(verdict)
	require.NoError(t, err)
	require.NoError(t, cargo.Check(t.Context(), conns[1], cargo.Loaded()))
	equal(t, c, conns[0])
}
