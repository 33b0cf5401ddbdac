package console

import (
	"testing"

	"github.com/kvd-io/kvd/tests/cluster"
)

// TestTenants: the list of tenants, and what the console of one leaves out.
func TestTenants(t *testing.T) {
	browse(t, "tenants.mjs", startWith(t, cluster.Options{TenantPorts: 2, Args: []string{"--unsafe-no-fsync"}}))
}
