package direct

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/direct"
	"github.com/kvd-io/kvd/tests/chaos"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/tests/steady"
)

func connect(endpoints []string) (*clientv3.Client, error) {
	return direct.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
}

// TestDirectClientsSeeNoErrorsDuringShardOperations checks that clients of package direct, which
// send requests straight to shard owners, see no errors during splits, merges, transfers, moves and
// restarts. Afterward, no member should have to forward their requests, even for a user with few
// permissions.
func TestDirectClientsSeeNoErrorsDuringShardOperations(t *testing.T) {
	kvctl := testcluster.Kvctl.Path(t)
	c := testcluster.Start(t, cluster.Options{Members: 4, Args: []string{"--unsafe-no-fsync"}})
	var clients []*clientv3.Client
	for range 2 {
		cli, err := connect(c.Endpoints())
		require.NoError(t, err)
		defer cli.Close()
		clients = append(clients, cli)
	}
	plan := steady.Plan{Kvctl: kvctl, Splits: 3, Merges: 1, Transfers: 2, Moves: 1, Restarts: 1, Quiet: 200 * time.Millisecond, Writers: 3, Log: t.Logf}
	_, err := plan.Run(t.Context(), c, clients)
	require.NoError(t, err)
	spreadOwners(t, c, kvctl)
	waitForDirectRouting(t, c, clients[0])
	waitForDirectRouting(t, c, asUser(t, c, clients[0]))
}

// spreadOwners transfers shards so that several members are owners.
func spreadOwners(t *testing.T, c *cluster.Cluster, kvctl string) {
	ctx := testcluster.Context(t)
	shards, err := c.Shards(ctx, kvctl)
	require.NoError(t, err)
	owners := map[string]bool{}
	for i, s := range shards {
		to := s.Voters()[i%len(s.Voters())]
		_, err := c.Kvctl(ctx, kvctl, "shard", "transfer", fmt.Sprint(s.ID), to)
		require.NoError(t, err)
		owners[to] = true
	}
	require.Greater(t, len(owners), 1)
}

// asUser enables authentication, and connects as a user who may access only the load's keys.
func asUser(t *testing.T, c *cluster.Cluster, admin *clientv3.Client) *clientv3.Client {
	testcluster.EnableAuth(t, admin, "secret", testcluster.User{
		Name: "u", Password: "pass", Role: "loader", ReadWrite: [2]string{load.Prefix, clientv3.GetPrefixRangeEnd(load.Prefix)},
	})
	cli, err := direct.New(clientv3.Config{Endpoints: c.Endpoints(), Username: "u", Password: "pass", Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cli.Close()) })
	_, err = cli.Put(testcluster.Context(t), "elsewhere", "")
	require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
	return cli
}

// waitForDirectRouting waits until puts go straight to the owners of their keys.
func waitForDirectRouting(t *testing.T, c *cluster.Cluster, cli *clientv3.Client) {
	ctx := testcluster.Context(t)
	const puts = 500
	for {
		before := testcluster.Metric(t, "kvd_router_calls_total", c.Members...)
		for i := range puts {
			_, err := cli.Put(ctx, load.Key(i*37), "v")
			require.NoError(t, err)
		}
		// Members also call each other occasionally without a client request, so the number of hops
		// need not reach zero.
		hops := testcluster.Metric(t, "kvd_router_calls_total", c.Members...) - before
		t.Logf("%.0f frames between routers for %d puts", hops, puts)
		if hops < puts/10 {
			return
		}
	}
}

// TestDirectClientsStayLinearizableUnderFaults checks that the responses to direct clients are
// linearizable while members are killed and shards change.
func TestDirectClientsStayLinearizableUnderFaults(t *testing.T) {
	result, err := chaos.Run(t.Context(), chaos.Config{
		Binary: testcluster.Kvd.Path(t), Seed: 11, Connect: connect, Faults: 4 * time.Second, Recovery: time.Minute, Log: t.Logf,
		Only: []string{"kill-owner", "pause-owner", "restart-owner", "transfer", "split", "merge", "move"},
	})
	require.NoError(t, err)
	require.Greater(t, result.Report.Succeeded, 100, "the round says little: %+v", result)
	t.Log(strings.TrimSpace(fmt.Sprintf("%+v", result)))
}
