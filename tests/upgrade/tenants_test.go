package upgrade

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/version"
)

// refusesTenants: while only one member runs today's build, it and the others say why there can be
// no tenant, and keep nothing of it.
func refusesTenants(t *testing.T, c *cluster.Cluster, upgraded *cluster.Member, kvctl string) {
	ctx := t.Context()
	if levelsOf(ctx, t, &cluster.Cluster{Members: []*cluster.Member{upgraded}}, kvctl).Level >= version.Level4 {
		return // the released build has tenants
	}
	for _, m := range c.Members {
		_, err := m.Kvctl(ctx, kvctl, "tenant", "create", "team")
		if m == upgraded {
			require.ErrorContains(t, err, "there can be tenants from level 4 on")
			require.ErrorContains(t, err, "kvctl cluster versions")
		} else {
			require.ErrorContains(t, err, "an older kvd")
		}
	}
	out, err := upgraded.Kvctl(ctx, kvctl, "tenant", "list", "--deleted", "-w", "json")
	require.NoError(t, err)
	list := &kvdpb.TenantListResponse{}
	require.NoError(t, protojson.Unmarshal(out, list))
	require.Empty(t, list.Tenants)
}

// keepsTenant makes a tenant once the level has risen, and restarts the members one after the
// other. The tenant takes writes while each is away, and has them all in the end.
func keepsTenant(t *testing.T, c *cluster.Cluster, kvctl string) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	ask := func(command string) []byte {
		t.Helper()
		out, err := c.Kvctl(ctx, kvctl, strings.Fields(command)...)
		require.NoError(t, err)
		return out
	}
	made := &kvdpb.TenantResponse{}
	require.NoError(t, protojson.Unmarshal(ask("tenant create team -w json"), made))
	require.EqualValues(t, 1, made.Tenant.Tenant.Number, "the one that was refused has taken a number")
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
