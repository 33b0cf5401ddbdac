package console

import (
	"testing"

	"github.com/kvd-io/kvd/tests/cluster"
)

// TestTenants tests the list of tenants, and the pages that a tenant's console omits.
func TestTenants(t *testing.T) {
	browse(t, "tenants.mjs", startWith(t, cluster.Options{TenantPorts: 3, Args: []string{"--unsafe-no-fsync"}}))
}

// TestBackup checks the backup page of a host cluster and of a tenant.
func TestBackup(t *testing.T) {
	target := "file://" + t.TempDir() // removed after the members have stopped
	c := startWith(t, cluster.Options{TenantPorts: 1, Args: []string{"--unsafe-no-fsync"}})
	browse(t, "backup.mjs", c, "KVD_TEST_BACKUP="+target)
}
