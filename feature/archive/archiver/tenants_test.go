package archiver

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestTenantInheritsHostBackupSettings(t *testing.T) {
	tenant := &kvdpb.Tenant{Name: "a", ClusterId: 0xab}
	host := &kvdpb.ClusterSettings{BackupTarget: new("s3://bucket/store?region=r"), BackupEncryptTo: new("key")}
	host.BackupTenants = new(false)
	require.Empty(t, tenantBackupSettings(host, tenant).GetBackupTarget())

	host.BackupTenants = nil
	included := tenantBackupSettings(host, tenant)
	require.Equal(t, "s3://bucket/store/kvd-tenants/a-00000000000000ab?region=r", included.GetBackupTarget())
	require.Equal(t, "key", included.GetBackupEncryptTo())
	require.Empty(t, tenantBackupSettings(host, &kvdpb.Tenant{Name: "b", State: kvdpb.Tenant_DELETED}).GetBackupTarget())

	host.BackupTarget = nil
	included = tenantBackupSettings(host, tenant)
	require.Empty(t, included.GetBackupTarget())
	require.Equal(t, "key", included.GetBackupEncryptTo(), "the last file is written with the same keys")
}
