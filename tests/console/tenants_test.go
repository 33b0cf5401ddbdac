package console

import (
	"testing"

	"github.com/kvd-io/kvd/tests/cluster"
)

// TestConsoleListsTenantsAndHidesHostPagesFromTenants tests the list of tenants, and the pages that
// a tenant's console omits.
func TestConsoleListsTenantsAndHidesHostPagesFromTenants(t *testing.T) {
	browse(t, "tenants.mjs", startWith(t, cluster.Options{TenantPorts: 3, Args: []string{"--unsafe-no-fsync"}}))
}

// TestConsoleShowsBackupPageForHostClusterAndTenant checks the backup page of a host cluster and of
// a tenant.
func TestConsoleShowsBackupPageForHostClusterAndTenant(t *testing.T) {
	target := "file://" + t.TempDir() // removed after the members have stopped
	c := startWith(t, cluster.Options{TenantPorts: 1, Args: []string{"--unsafe-no-fsync"}})
	browse(t, "backup.mjs", c, "KVD_TEST_BACKUP="+target)
}
