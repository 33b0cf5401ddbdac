package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestVerifyFailsForAMissingTenantUnlessItIsExcluded(t *testing.T) {
	verify := func(settings map[string]string, skip bool) error {
		f := &files{t: t}
		f.add("", 0, 10, []string{"v"}, &kvdpb.ArchiveConfig{
			AtMs: at(0).UnixMilli(), Settings: settings, Tenants: []*kvdpb.ArchiveTenant{tenantRecord("shop", 1)},
		})
		v := Verifier{TempDir: t.TempDir(), Say: t.Logf, Verified: func(*archive.Verified) {}, SkipTenants: skip}
		return v.Backup(t.Context(), f.backup())
	}
	require.ErrorIs(t, verify(nil, false), errNotIncluded)
	require.ErrorIs(t, verify(map[string]string{tenantsSetting: "on"}, false), errNotIncluded)
	require.NoError(t, verify(map[string]string{tenantsSetting: "off"}, false))
	require.NoError(t, verify(nil, true))
}

func TestRebuildKeepsTheTenantsExcluded(t *testing.T) {
	require.Nil(t, backupOf(&kvdpb.ArchiveConfig{}).Tenants)
	require.Equal(t, new(false), backupOf(&kvdpb.ArchiveConfig{Settings: map[string]string{tenantsSetting: "off"}}).Tenants)
}
