package tenants

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
)

// TestTenantsOnFiveHostsSurviveTwoHostFailures kills two of five hosts. Writes must still succeed
// on the host cluster, on a tenant that was resized, on a new tenant and on a restored one.
func TestTenantsOnFiveHostsSurviveTwoHostFailures(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Members: 5})
	healthy := func(texts ...string) {
		h.until(func(t *assert.CollectT) {
			out, err := h.try("status")
			require.NoError(t, err)
			for _, text := range texts {
				require.Contains(t, out, text)
			}
		})
	}
	h.run("tenant create resized")
	h.put(h.client("resized", nil), "k", "before")
	file := filepath.Join(t.TempDir(), "snapshot.db")
	h.run("--tenant resized snapshot save " + file)
	require.Regexp(t, `(?m)^replicas +auto .*\(now 5\)$`, h.run("cluster settings"))

	h.run("cluster settings set replicas 3")
	h.waitForMembers(3)
	healthy("survives 1 member failure; tenants survive 1", "kvctl cluster settings set replicas 5")

	h.run("cluster settings reset replicas")
	h.run("shard split m") // waits for both new replicas
	h.run("tenant create new")
	h.run("tenant create restored --from " + file)
	h.waitForMembers(5)
	healthy("survives 2 member failures; tenants survive 2\n")

	for _, m := range h.Members[3:] {
		require.NoError(t, m.Kill())
	}
	for _, flag := range []string{"", "--tenant resized ", "--tenant new ", "--tenant restored "} {
		h.retry(flag + "put other after")
	}
	require.Equal(t, "before", h.value(h.client("restored", nil, h.Members[0]), "k"))
	_, err := h.try("status")
	require.ErrorContains(t, err, "survives 0 member failures; tenants survive 0\n")
}
