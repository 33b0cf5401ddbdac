package upgrade

import (
	"context"
	"encoding/json"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/tests/steady"
	"github.com/kvd-io/kvd/version"
)

// TestRoll does a rolling upgrade from the last release, a rollback, and another upgrade, under a
// load with values of up to a megabyte and administrative operations. No client may see an error,
// no event may be lost, and all replicas must match at the end. Then the compatibility level rises
// under cross-shard transactions.
func TestRoll(t *testing.T) {
	before, after := released(t, testcluster.LastRelease(t)), today(t)
	c := testcluster.Start(t, cluster.Options{Binary: before.Kvd, Members: 3})
	stock := clientv3.Config{Endpoints: c.Endpoints()}
	clients := []*clientv3.Client{testcluster.Dial(t, stock), testcluster.Dial(t, stock)}
	plan := steady.Plan{Kvctl: before.Kvctl, Rolls: []steady.Build{after, before, after}, Quiet: time.Second, Writers: 2, Log: t.Logf}
	plan.Rolled = func(ctx context.Context, first *cluster.Member) error {
		_, err := first.Kvctl(ctx, after.Kvctl, "cluster", "settings", "set", "raise-level", "off")
		return err
	}
	checkOldTenant := writeToOldTenant(t, c, before.Kvctl)
	large := putLargeValues(t.Context(), clients)
	figures, err := plan.Run(t.Context(), c, clients)
	steady.Print(t.Output(), figures)
	require.NoError(t, err)
	large.finish(t)
	checkOldTenant()
	equal(t, c, clients[0])
	rises(t, c, before, after)
	keepsTenant(t, c, after.Kvctl)
}

// levels is the output of "kvctl cluster versions".
type levels struct {
	Level   version.Level `json:"level"`
	Members []struct {
		Name   string        `json:"name"`
		Newest version.Level `json:"newest_level"`
	} `json:"members"`
}

func levelsOf(ctx context.Context, t *testing.T, c *cluster.Cluster, kvctl string) (now levels) {
	t.Helper()
	out, err := c.Kvctl(ctx, kvctl, "cluster", "versions", "-w", "json")
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(out, &now))
	return now
}

// awaitLevel waits until the cluster compatibility level is at least level.
func awaitLevel(t *testing.T, c *cluster.Cluster, kvctl string, level version.Level) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for levelsOf(ctx, t, c, kvctl).Level < level {
		require.NoError(t, ctx.Err())
	}
}

// rises waits until the cluster has reached the current build's compatibility level. The earlier
// build must then serve if it supports that level. Otherwise it must reject the data directory and
// leave it unchanged.
func rises(t *testing.T, c *cluster.Cluster, before, after steady.Build) {
	checkTxns := startCrossShardTxns(t, c, after.Kvctl)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := c.Kvctl(ctx, after.Kvctl, "cluster", "settings", "reset", "raise-level")
	require.NoError(t, err)
	awaitLevel(t, c, after.Kvctl, version.Settled)
	checkTxns()
	m := c.Members[0]
	require.NoError(t, m.Stop(ctx))
	m.SetBinary(before.Kvd)
	require.NoError(t, m.Start())
	if err := m.WaitReady(ctx); err != nil {
		require.ErrorContains(t, err, "written by a newer kvd")
	} else {
		for knows := false; !knows; { // the others hear of it once they are connected again
			require.NoError(t, ctx.Err(), "a build serves a cluster at a level that it does not know")
			for _, member := range levelsOf(ctx, t, c, after.Kvctl).Members {
				knows = knows || member.Name == m.Name && member.Newest >= version.Settled
			}
		}
		require.NoError(t, m.Stop(ctx))
	}
	m.SetBinary(after.Kvd)
	require.NoError(t, m.Start())
	require.NoError(t, m.WaitReady(ctx))
	require.FileExists(t, filepath.Join(m.DataDir, "member"), "the marker that keeps etcd out")
}

// equal checks that all members have the same data, and that no alarm is active.
func equal(t *testing.T, c *cluster.Cluster, cli *clientv3.Client) {
	at, err := cli.Get(t.Context(), "k")
	require.NoError(t, err)
	require.NoError(t, probe.SameHashes(t.Context(), cli, c.Endpoints(), at.Header.Revision))
	alarms, err := cli.AlarmList(t.Context())
	require.NoError(t, err)
	require.Empty(t, alarms.Alarms)
}
