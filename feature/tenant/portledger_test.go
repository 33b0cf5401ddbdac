package tenant

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestPortIsNeverReassignedToAnotherTenant(t *testing.T) {
	dir := t.TempDir()
	restart := func(first, last int) error {
		l, err := OpenPortLedger(dir, &config.Tenants{FirstPort: first, LastPort: last})
		if err != nil {
			return err
		}
		return l.record([]*kvdpb.Tenant{{Port: 1}, {Port: 2}, {}})
	}
	require.NoError(t, restart(102, 105))
	require.NoError(t, restart(102, 110), "a higher last port")
	require.ErrorContains(t, restart(100, 110), "used to start at 102")
	require.ErrorContains(t, restart(103, 110), "port 103")
	require.NoError(t, restart(0, 0), "no ports")
	require.NoError(t, restart(200, 210), "ports that no tenant has had")
	require.ErrorContains(t, restart(101, 110), "port 102", "earlier ranges are remembered")
	require.NoError(t, restart(102, 105))

	path := filepath.Join(dir, ledgerName)
	require.NoError(t, os.WriteFile(path, []byte("{"), 0o600))
	require.ErrorContains(t, restart(102, 105), "delete the file")
	require.NoError(t, os.Remove(path))
	require.NoError(t, restart(100, 110))
}

func TestConflictingTenantPortRangesAreDetected(t *testing.T) {
	tenants := []*kvdpb.Tenant{{Port: 1}, {Port: 3}, {Port: 2, State: kvdpb.Tenant_DELETED}}
	for first, want := range map[uint32]uint32{100: 0, 0: 0, 200: 0, 101: 0, 102: 102, 98: 100} {
		port, _, _ := ambiguousPort(tenants, []*kvdpb.HostFacts{{FirstTenantPort: 100, TenantPorts: 5}, {FirstTenantPort: first, TenantPorts: 5}})
		require.Equal(t, want, port, "the other host starts at %d", first)
	}
}
