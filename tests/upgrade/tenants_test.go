package upgrade

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
)

// keepsTenant creates a tenant after the compatibility level has risen, and does a rolling restart.
// The tenant must accept writes while each member is down, and keep them all.
func keepsTenant(t *testing.T, c *cluster.Cluster, kvctl string) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	ask := func(command string) []byte {
		t.Helper()
		out, err := c.Kvctl(ctx, kvctl, strings.Fields(command)...)
		require.NoError(t, err)
		return out
	}
	ask("tenant create team")
	want := ""
	for _, m := range c.Members {
		ask("member safe-to-stop --wait " + m.Name)
		require.NoError(t, m.Stop(ctx))
		ask("--tenant team put away/" + m.Name + " written")
		want += "away/" + m.Name + "\nwritten\n"
		require.NoError(t, m.Start())
		require.NoError(t, m.WaitReady(ctx))
	}
	for _, m := range c.Members {
		out, err := m.Kvctl(ctx, kvctl, "--tenant", "team", "get", "", "--from-key")
		require.NoError(t, err)
		require.Equal(t, want, string(out), "all keys of the tenant, through %s", m.Name)
	}
	require.Empty(t, ask("get away/ --prefix"), "keys of the tenant in the first cluster")
}

// writeToOldTenant creates a tenant with a released build, and writes so rarely that its Raft
// groups quiesce in between. check stops the writes and verifies all acknowledged ones.
func writeToOldTenant(t *testing.T, c *cluster.Cluster, kvctl string) (check func()) {
	_, err := c.Kvctl(t.Context(), kvctl, "tenant", "create", "old")
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	acknowledged := make(chan []string, 1)
	go func() {
		var keys []string
		for i := 0; timeutil.Sleep(ctx, 3*time.Second); i++ {
			key := fmt.Sprintf("key%03d", i)
			if _, err := c.Kvctl(ctx, kvctl, "--tenant", "old", "put", key, "v"); err == nil {
				keys = append(keys, key)
			}
		}
		acknowledged <- keys
	}()
	return func() {
		cancel()
		keys := <-acknowledged
		require.NotEmpty(t, keys)
		for _, m := range c.Members {
			out, err := m.Kvctl(t.Context(), kvctl, "--tenant", "old", "get", "key", "--prefix", "--keys-only")
			require.NoError(t, err)
			require.Subset(t, strings.Fields(string(out)), keys, "through %s", m.Name)
		}
	}
}

// fillTenant creates a tenant with limits, two shards, and a command that is stored in its own
// file.
func fillTenant(t *testing.T, c *cluster.Cluster, kvctl string) {
	for _, args := range []string{
		"tenant create team --bytes 1GiB --writes 500",
		"--tenant team put a 1", "--tenant team shard split k", "--tenant team put z 2",
	} {
		_, err := c.Kvctl(t.Context(), kvctl, strings.Fields(args)...)
		require.NoError(t, err, args)
	}
	half := strings.Repeat("large", 20<<10) // an argument can have no more
	_, err := c.Kvctl(t.Context(), kvctl, "--tenant", "team", "put", half, half)
	require.NoError(t, err)
}

// dumpTenants returns each tenant's limits and a hash of its keys.
func dumpTenants(t *testing.T, c *cluster.Cluster, cli *clientv3.Client, kvctl string) (text string) {
	list, err := kvdpb.NewTenantAdminClient(cli.ActiveConnection()).List(t.Context(), &kvdpb.TenantListRequest{})
	if status.Code(err) == codes.Unimplemented { // by the build that writes an older level
		return ""
	}
	require.NoError(t, err)
	for _, one := range list.Tenants {
		r := one.Tenant
		keys := administer(t, c, kvctl, "--tenant", r.Name, "get", "", "--from-key")
		text += fmt.Sprintf("\ntenant %d, %s, of %d bytes and %d writes: %s", r.Number, r.Name, r.Limits.Bytes, r.Limits.Writes, digest(keys))
	}
	return text
}

func digest(keys string) string {
	return fmt.Sprintf("keys of %d bytes, %x\n", len(keys), sha256.Sum256([]byte(keys)))
}
