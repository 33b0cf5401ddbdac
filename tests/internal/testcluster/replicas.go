package testcluster

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

// SetReplicas sets the replica count and waits until every shard has it.
func SetReplicas(t testing.TB, c *cluster.Cluster, replicas int) {
	t.Helper()
	kvctl := Kvctl.Path(t)
	ctx := Context(t)
	_, err := c.Kvctl(ctx, kvctl, "cluster", "settings", "set", "replicas", strconv.Itoa(replicas))
	require.NoError(t, err)
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		shards, err := c.Shards(ctx, kvctl)
		require.NoError(t, err)
		require.NoError(t, probe.Settled(shards, replicas))
	}, Timeout, 100*time.Millisecond)
}
