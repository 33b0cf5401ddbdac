package tenants

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
)

// waitAsleep waits until a member reports the given number of sleeping (idle) tenants in its
// kvd_tenant_asleep metric.
func (h *hosts) waitAsleep(m *cluster.Member, count int) {
	h.t.Helper()
	h.until(func(t *assert.CollectT) {
		families, err := m.Metrics(h.ctx)
		require.NoError(t, err)
		sum := 0.0
		for _, series := range families["kvd_tenant_asleep"].GetMetric() {
			sum += series.GetGauge().GetValue()
		}
		require.EqualValues(t, count, sum)
	})
}

// TestIdleTenantsSleepAndWakeOnClientRequest checks that idle tenants sleep, that a client on one
// host wakes all tenant members, and that writes succeed even if a host has stalled in the
// meantime.
func TestIdleTenantsSleepAndWakeOnClientRequest(t *testing.T) {
	t.Parallel()
	const tenants = 3 // so that each host leads one
	h := start(t, cluster.Options{Members: 3})
	for i := range tenants {
		h.run(fmt.Sprint("tenant create t", i))
	}
	h.waitAsleep(h.Members[0], tenants)

	cli := h.client("t0", nil, h.Members[1])
	h.put(cli, "k", "awake")
	h.waitAsleep(h.Members[0], tenants-1)
	require.NoError(t, cli.Close())
	h.waitAsleep(h.Members[0], tenants)

	require.NoError(t, h.Members[0].Pause())
	defer func() { require.NoError(t, h.Members[0].Resume()) }()
	for i := range tenants {
		cli := h.client(fmt.Sprint("t", i), nil, h.Members[1])
		h.until(func(t *assert.CollectT) {
			_, err := cli.Put(h.ctx, "k", "without one")
			require.NoError(t, err)
		})
	}
}
