package status

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestReplicasSpreadOverZonesAndSurviveLossOfOneZone checks that a new cluster learns its members'
// zones, spreads each shard's replicas over the zones, and then survives the loss of one zone.
func TestReplicasSpreadOverZonesAndSurviveLossOfOneZone(t *testing.T) {
	c := testcluster.New(t, cluster.Options{Members: 5, Args: []string{"--unsafe-no-fsync", "--initial-split-keys=b,c,d,e"}})
	zone := map[string]string{}
	for i, m := range c.Members {
		zone[m.Name] = "aabbc"[i : i+1]
		m.SetArgs("--zone=" + zone[m.Name])
	}
	ctx := testcluster.Context(t)
	require.NoError(t, c.StartAll(ctx))
	testcluster.SetReplicas(t, c, 3)
	kvctl := testcluster.Kvctl.Path(t)
	p := &fixture{Cluster: c, kvctl: kvctl}
	require.Eventually(t, func() bool {
		// Trigger the scheduler, which would otherwise wait 10 seconds.
		_, _ = c.Kvctl(ctx, kvctl, "shard", "rebalance")
		shards, err := c.Shards(ctx, kvctl)
		return err == nil && !slices.ContainsFunc(shards, func(s cluster.Shard) bool {
			in := map[string]bool{}
			for _, name := range s.Voters() {
				in[zone[name]] = true
			}
			return !s.Whole(3) || len(in) < 3
		})
	}, testcluster.Timeout, 200*time.Millisecond)
	row := func(zone string, members []*cluster.Member, stops string) string {
		names := make([]string, len(members))
		for i, m := range members {
			names[i] = m.Name
		}
		return fmt.Sprintf("%-6s%-9s%s\n", zone, strings.Join(names, ", "), stops)
	}
	a, b, rest := c.Members[:2], c.Members[2:4], c.Members[4:]
	p.waitForStatus(t, 0, row("a", a, "nothing"), row("b", b, "nothing"), row("c", rest, "nothing"))

	keys := []string{"a", "b", "c", "d", "e"}
	for _, key := range keys {
		p.do(t, "put", key, "before")
	}
	// reads checks that each of the members can read the keys of all shards.
	reads := func(members []*cluster.Member) {
		for _, m := range members {
			cli, err := c.Client(m)
			require.NoError(t, err)
			all, err := cli.Get(ctx, "", clientv3.WithPrefix())
			require.NoError(t, errors.Join(err, cli.Close()))
			require.Len(t, all.Kvs, len(keys))
		}
	}
	reads(b)
	for _, m := range a {
		require.NoError(t, m.Kill())
	}
	p.waitForStatus(t, 1, "5: 5 serving", row("b", b, "the whole cluster"), "take no zone out of service")
	for _, key := range keys {
		_, err := b[0].Kvctl(ctx, kvctl, "put", key, "after")
		require.NoError(t, err)
	}
	reads(b)
}
