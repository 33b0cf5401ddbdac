package client

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestRebuildKeepsExistingTenantThatHasUsersOrLeasesButNoKeys(t *testing.T) {
	f := newFiles(t)
	for _, c := range []fakeCluster{{authRev: 2}, {leases: []*pb.LeaseStatus{{ID: 1}}}} {
		w, used := newWorld(t), newCluster("idle")
		used.authRev, used.leases, w.clusters["idle"] = c.authRev, c.leases, used
		require.Error(t, w.rebuild(f, Rebuild{}))
		require.Contains(t, strings.Join(w.said, "\n"), "--except idle, or replace the tenant by adding --only idle --replace")
		require.Same(t, used, w.clusters["idle"])
	}
}

func TestRebuildFailsIfExistingTenantIsNewerThanRequestedTime(t *testing.T) {
	f, w, c := newFiles(t), newWorld(t), newCluster("idle")
	c.record.Restored, c.revision, c.compacted, w.clusters["idle"] = true, 3+tenantclient.RestoreBump, 3+tenantclient.RestoreBump, c
	require.Error(t, w.rebuild(f, Rebuild{At: at(0)}))
	require.Contains(t, strings.Join(w.said, "\n"), "Tenant idle: FAILED: it exists, and has other data")
}

func TestRebuildOfOneTenantBeforeItsBackupSuggestsAnotherTimeline(t *testing.T) {
	f, w := &files{t: t}, newWorld(t)
	record := &kvdpb.ArchiveTenant{Name: "a", ClusterId: 1, Limits: tenantspec.DefaultLimits()}
	f.add("", 0, 300, []string{"host"}, &kvdpb.ArchiveConfig{AtMs: at(0).UnixMilli(), Tenants: []*kvdpb.ArchiveTenant{record}})
	f.add("kvd-tenants/a-0000000000000001/", 200, 300, []string{"a"}, &kvdpb.ArchiveConfig{AtMs: at(200).UnixMilli()})
	require.Error(t, w.rebuild(f, Rebuild{Only: []string{"a"}, At: at(100)}))
	require.Contains(t, strings.Join(w.said, "\n"), "add --timeline")
}

func TestRebuildWarnsIfHostClusterKeysWereNotRestored(t *testing.T) {
	f, w := newFiles(t), newWorld(t)
	w.clusters[""].revision = 1
	require.NoError(t, w.rebuild(f, Rebuild{}))
	require.Contains(t, w.said[0], "Warning: the host cluster is at revision 1, but the backup has revision 2")
}

func TestRebuildDoesNotReapplySettingsThatAnEarlierRestoreUndid(t *testing.T) {
	f, w, c := &files{t: t}, newWorld(t), newCluster("a")
	record := &kvdpb.ArchiveTenant{Name: "a", ClusterId: 2, Limits: tenantspec.DefaultLimits()}
	f.add("", 0, 300, []string{"host"}, &kvdpb.ArchiveConfig{AtMs: at(200).UnixMilli(), Tenants: []*kvdpb.ArchiveTenant{record}})
	f.add("kvd-tenants/a-0000000000000001/", 0, 100, []string{"old", "a"}, &kvdpb.ArchiveConfig{AtMs: at(0).UnixMilli()},
		&kvdpb.ArchiveConfig{AtMs: at(50).UnixMilli(), Limits: []*kvdpb.Limit{{Name: "mistake"}}})
	f.add("kvd-tenants/a-0000000000000002/", 200, 300, []string{"a"}, &kvdpb.ArchiveConfig{AtMs: at(200).UnixMilli()})
	c.record.Restored, c.record.ClusterId, w.clusters["a"] = true, 2, c
	c.revision, c.compacted = 3+tenantclient.RestoreBump, 3+tenantclient.RestoreBump
	require.Error(t, w.rebuild(f, Rebuild{Only: []string{"a"}, Replace: true}))
	require.Empty(t, w.clusters["a"].limits)
	require.Contains(t, w.said[0], "To get them, add --at 2026-12-01T00:01:40Z")
}
