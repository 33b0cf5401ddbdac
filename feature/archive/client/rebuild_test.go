package client

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/feature/archive"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestRebuildWithReplaceUndoesMistakenTenantRestore(t *testing.T) {
	f, w, c := newFiles(t), newWorld(t), newCluster("idle")
	// Simulate a mistaken `kvctl tenant restore`, which replaced the tenant with other data at
	// revision 3, the last revision in the backup.
	c.record.Restored, c.revision, c.compacted, w.clusters["idle"] = true, 3+tenantclient.RestoreBump, 3+tenantclient.RestoreBump, c
	require.Error(t, w.rebuild(f, Rebuild{Only: []string{"idle"}}))
	require.Contains(t, strings.Join(w.said, "\n"), "has other data than the backup")
	require.NoError(t, w.rebuild(f, Rebuild{Only: []string{"idle"}, Replace: true}))
	w.requireTenant(t, "idle", 2)
	require.Greater(t, w.clusters["idle"].revision, c.revision)
}

func TestRebuiltTenantContinuesAboveEarlierRestores(t *testing.T) {
	f := newFiles(t)
	for range 2 {
		w, earlierRestore := newWorld(t), backup.ClockRevision()
		require.NoError(t, w.rebuild(f, Rebuild{Only: []string{"idle"}}))
		require.GreaterOrEqual(t, w.clusters["idle"].revision, earlierRestore)
		require.LessOrEqual(t, w.clusters["idle"].revision, backup.ClockRevision(), "the next restore must be higher")
	}
}

func TestRebuildDoesNotOpenTenantThatHostAuthenticationProtected(t *testing.T) {
	f, w := &files{t: t}, newWorld(t)
	record := tenantRecord("shop", 1)
	record.BehindHostAuth = true
	f.add("", 0, 300, []string{"host"}, &kvdpb.ArchiveConfig{AtMs: at(0).UnixMilli(), Tenants: []*kvdpb.ArchiveTenant{record}})
	f.add(shopDir, 0, 300, []string{"secret"}, &kvdpb.ArchiveConfig{AtMs: at(0).UnixMilli()})
	require.Error(t, w.rebuild(f, Rebuild{}))
	require.Contains(t, strings.Join(w.said, "\n"), "its host cluster had authentication")
	require.NotContains(t, w.clusters, "shop")
	w.clusters[""].authEnabled = true
	require.NoError(t, w.rebuild(f, Rebuild{}))
	require.Contains(t, w.clusters, "shop")
}

func TestTenantReplacedByRebuildKeepsItsBackupSettings(t *testing.T) {
	f := newFiles(t)
	for _, name := range []string{"a", "idle"} { // at the restore point, a had another backup target and idle had none
		w := newWorld(t)
		w.clusters[name] = newCluster(name)
		w.clusters[name].settings = map[string]string{targetSetting: "file:///present", keysSetting: "present"}
		require.NoError(t, w.rebuild(f, Rebuild{Only: []string{name}, At: at(100), Replace: true}))
		require.Equal(t, 1, w.clusters[name].restores)
		require.Subset(t, w.clusters[name].settings, map[string]string{targetSetting: "file:///present", keysSetting: "present"})
	}
}

func TestRebuiltTenantResumesBackupWithNewestEncryptionKeys(t *testing.T) {
	f, w := newFiles(t), newWorld(t)
	own := func(second int, target, keys string) *kvdpb.ArchiveConfig {
		return &kvdpb.ArchiveConfig{AtMs: at(second).UnixMilli(), Settings: map[string]string{targetSetting: target, keysSetting: keys}}
	}
	f.add("kvd-tenants/a-0000000000000008/", 300, 310, []string{"restored"}, own(300, "file:///own", "new"))
	f.add("kvd-tenants/a-0000000000000009/", 310, 320, []string{"unrelated"}, own(310, "file:///unrelated", "other"))
	require.NoError(t, w.rebuild(f, Rebuild{At: at(100)}))
	require.Subset(t, w.clusters["a"].settings, map[string]string{targetSetting: "file:///own", keysSetting: "new"})
}

func TestRebuildAsksForEncryptionKeysIfLatestSettingsAreUnreadable(t *testing.T) {
	f, w := newFiles(t), newWorld(t)
	f.put(line.Prefix()+archive.Log{From: 3, To: 2, Time: at(310)}.Name(), corruptStateFile(t))
	f.lostState = func(error) error { return nil }
	require.ErrorContains(t, w.rebuild(f, Rebuild{}), "cannot tell which encryption keys")
	require.NoError(t, w.rebuild(f, Rebuild{Keys: new("chosen")}))
	require.Equal(t, "chosen", w.clusters[""].settings[keysSetting])
}

func corruptStateFile(t *testing.T) []byte {
	w, err := archive.NewWriter(&kvdpb.ArchiveHead{ClusterId: line.Cluster, From: 3}, nil)
	require.NoError(t, err)
	content, err := w.Finish(2)
	require.NoError(t, err)
	content[len(content)-1]++
	return content
}

func TestRepeatedRebuildFailsOnStorageError(t *testing.T) {
	f, w := newFiles(t), newWorld(t)
	require.NoError(t, w.rebuild(f, Rebuild{NoBackup: true}))
	clear(w.clusters["a"].limits) // simulate a rebuild that was interrupted before it set the limits
	f.unavailable = "kvd-tenants/a-"
	require.ErrorContains(t, w.rebuild(f, Rebuild{}), "1 of 3 tenants failed")
	f.unavailable = ""
	require.NoError(t, w.rebuild(f, Rebuild{}))
	w.requireTenant(t, "a", 1)
	require.ErrorContains(t, w.rebuild(f, Rebuild{Keys: new("other")}), "use kvctl backup start")
}

func TestBackupLookupFindsCurrentTenantIfItsNameWasReused(t *testing.T) {
	f := newFiles(t)
	present := func() uint64 {
		b, err := f.open(0)
		require.NoError(t, err)
		tenant, err := b.Named(t.Context(), "a", time.Time{})
		require.NoError(t, err)
		return tenant.ClusterID
	}
	f.add("kvd-tenants/a-0000000000000008/", 100, 150, []string{"mistake"})
	require.EqualValues(t, 1, present(), "it was restored by mistake, and then undeleted")
	f.add("kvd-tenants/a-0000000000000009/", 301, 303, []string{"restored"})
	require.EqualValues(t, 9, present(), "the host has not stored this restore yet")
}

// Older releases could store a base snapshot before the first log file, so a tenant's backup may
// have no recorded settings.
func TestRebuildWithoutLogFilesFailsUnlessOperatorAcceptsLostSettings(t *testing.T) {
	f, w := newFiles(t), newWorld(t)
	log := archive.Log{From: 2, To: 3, Time: at(250)}
	require.NoError(t, f.Remove(t.Context(), "kvd-tenants/idle-0000000000000002/"+line.Prefix()+log.Name()))
	w.clusters["idle"] = newCluster("idle")
	w.clusters["idle"].settings["merge-small"] = "on"
	require.Error(t, w.rebuild(f, Rebuild{Only: []string{"idle"}, Replace: true}), "its log files may have been lost")
	f.lostState = func(error) error { return nil }
	require.NoError(t, w.rebuild(f, Rebuild{Only: []string{"idle"}, Replace: true}), w.said)
	require.Regexp(t, `restored from revision 1.*Warning: the backup has no record of its settings`, w.said[1])
	require.Equal(t, "CA of idle", string(w.clusters["idle"].record.ClientCa))
	require.Equal(t, map[string]string{"merge-small": "on"}, w.clusters["idle"].settings)
}

// clientChanges lists the ways in which clients can change a restored tenant before a rebuild is
// repeated.
var clientChanges = map[string]func(*fakeCluster){
	"keys":           func(c *fakeCluster) { c.revision++ },
	"users or roles": func(c *fakeCluster) { c.authRev = 5 },
	"leases":         func(c *fakeCluster) { c.leases = []*pb.LeaseStatus{{ID: 1}} },
}

func TestRepeatedRebuildRestoresRateLimitsAndKeepsClientChanges(t *testing.T) {
	f := newFiles(t)
	for what, change := range clientChanges {
		for _, r := range []Rebuild{{Only: []string{"idle"}}, {NoBackup: true}} {
			w := newWorld(t)
			require.NoError(t, w.rebuild(f, r))
			w.said = nil
			require.NoError(t, w.rebuild(f, r))
			require.Contains(t, w.said, "Tenant idle: already exists, skipped")

			clear(w.clusters["idle"].limits) // simulate a rebuild that was interrupted before it set the limits
			change(w.clusters["idle"])
			for _, r.DryRun = range []bool{true, false} {
				err := w.rebuild(f, r)
				require.Equal(t, r.Only != nil, err != nil, "%s: %v", what, err)
			}
			require.Contains(t, strings.Join(w.said, "\n"), "its "+what+" have changed since it was restored")
			w.requireTenant(t, "idle", 2)

			r.Replace = true
			require.NoError(t, w.rebuild(f, r))
			require.Equal(t, 2, w.clusters["idle"].restores, what)
		}
	}
}

func TestRebuildLeavesExistingTenantAloneIfItsDataDiffersFromBackup(t *testing.T) {
	const start = 3 + tenantclient.RestoreBump // the revision of a tenant that a rebuild has just restored
	f := newFiles(t)
	for name, c := range map[string]fakeCluster{
		"same revision":               {revision: 3, sum: 1},
		"other keys":                  {revision: start, compacted: start, sum: 1},
		"an earlier state":            {revision: start + 5, compacted: start - 1},
		"an earlier state, replacing": {revision: start + tenantclient.RestoreBump - 1, compacted: start + tenantclient.RestoreBump - 1},
		"a later state":               {revision: start + 5, compacted: start + 5, modified: 8},
	} {
		for _, only := range [][]string{{"idle"}, nil} {
			w, other := newWorld(t), newCluster("idle")
			other.revision, other.compacted, other.sum, other.modified = c.revision, c.compacted, c.sum, c.modified
			other.record.Restored, other.record.ClientCa, w.clusters["idle"] = true, []byte("its own CA"), other
			require.Error(t, w.rebuild(f, Rebuild{Only: only}), name)
			require.Contains(t, strings.Join(w.said, "\n"), "Tenant idle: FAILED: it exists, and has other data", name)
			require.Same(t, other, w.clusters["idle"])
			require.Equal(t, "its own CA", string(other.record.ClientCa))
			require.Empty(t, other.limits)
		}
	}
}

// A restored tenant may be compacted before the rebuild is repeated. Kubernetes, for example,
// compacts every five minutes.
func TestRepeatedRebuildRestoresRateLimitsOfCompactedTenant(t *testing.T) {
	f, w := newFiles(t), newWorld(t)
	require.NoError(t, w.rebuild(f, Rebuild{NoBackup: true}))
	c := w.clusters["idle"]
	clear(c.limits)
	c.revision += 9
	c.compacted, c.modified = c.revision, c.revision
	require.NoError(t, w.rebuild(f, Rebuild{}))
	require.Contains(t, strings.Join(w.said, "\n"), "Warning: it has been compacted since it was restored")
	w.requireTenant(t, "idle", 2)
}

func TestInterruptedTenantRebuildResumesWithPreviousSettings(t *testing.T) {
	for _, finished := range []bool{false, true} {
		f, w, only := &files{t: t}, newWorld(t), Rebuild{Only: []string{"a"}}
		config := func(second int) *kvdpb.ArchiveConfig {
			return &kvdpb.ArchiveConfig{
				AtMs: at(second).UnixMilli(), Limits: []*kvdpb.Limit{{Name: "batch"}},
				Settings: map[string]string{"history-seconds": "60", targetSetting: "file:///own", keysSetting: "key"},
			}
		}
		tenants := func(second int, id uint64) *kvdpb.ArchiveConfig {
			record := &kvdpb.ArchiveTenant{Name: "a", ClusterId: id, Limits: tenantspec.DefaultLimits()}
			return &kvdpb.ArchiveConfig{AtMs: at(second).UnixMilli(), Tenants: []*kvdpb.ArchiveTenant{record}}
		}
		hosts := []*kvdpb.ArchiveConfig{tenants(0, 1)} // the host's backup does not list the restored tenant yet
		if finished {
			hosts = append(hosts, tenants(200, 2))
		}
		f.add("", 0, 300, []string{"host"}, hosts...)
		f.add("kvd-tenants/a-0000000000000001/", 0, 100, []string{"old", "a"}, config(0))
		// Simulate a restored tenant that already writes its backup, but has no settings.
		c := newCluster("a")
		c.record.Restored, c.record.ClusterId, w.clusters["a"] = true, 2, c
		c.revision, c.compacted = 3+tenantclient.RestoreBump, 3+tenantclient.RestoreBump
		recorded := []*kvdpb.ArchiveConfig{{AtMs: at(250).UnixMilli()}}
		if finished { // the tenant had the settings, and the operator removed them later
			recorded = slices.Insert(recorded, 0, config(200))
		}
		f.add("kvd-tenants/a-0000000000000002/", 200, 300, []string{"a"}, recorded...)
		only.Replace = true
		require.NoError(t, w.rebuild(f, only), w.said)
		c = w.clusters["a"]
		if finished {
			require.Empty(t, c.settings)
			require.Empty(t, c.limits)
		} else {
			require.Equal(t, config(0).Settings, c.settings)
			require.Contains(t, c.limits, "batch")
		}
	}
}

func TestRebuildReplacesUnreachableTenantOnlyWithReplaceFlag(t *testing.T) {
	f, w := newFiles(t), newWorld(t)
	dir := "kvd-tenants/idle-0000000000000008/"
	f.add(dir, 260, 300, []string{"later"},
		&kvdpb.ArchiveConfig{AtMs: at(260).UnixMilli(), Settings: map[string]string{targetSetting: "file:///present", keysSetting: "present"}})
	f.put(dir+line.Prefix()+archive.Base{Revision: 2 * tenantclient.RestoreBump, Time: at(300)}.Name(), nil)
	w.clusters["idle"], w.down = newCluster("idle"), "idle"
	w.clusters["idle"].record.ClusterId = 8
	require.Error(t, w.rebuild(f, Rebuild{Only: []string{"idle"}, At: at(100)}))
	require.NoError(t, w.rebuild(f, Rebuild{Only: []string{"idle"}, At: at(100), Replace: true}), w.said)
	w.requireTenant(t, "idle", 2)
	require.Contains(t, w.said[1], "Warning: the existing tenant did not respond")
	require.Greater(t, w.clusters["idle"].revision, int64(2*tenantclient.RestoreBump+tenantclient.RestoreBump/2))
	require.Subset(t, w.clusters["idle"].settings, map[string]string{targetSetting: "file:///present", keysSetting: "present"})
}

// Older releases did not record the list of retired ports, so the rebuild must derive it from the
// former tenants in the backup.
func TestRebuildFromOldBackupReservesPortsOfFormerTenants(t *testing.T) {
	f, w := &files{t: t}, newWorld(t)
	f.add("kvd-tenants/gone-0000000000000003/", 0, 100, []string{"gone"})
	f.add("", 0, 300, []string{"host"},
		&kvdpb.ArchiveConfig{AtMs: at(0).UnixMilli(), Tenants: []*kvdpb.ArchiveTenant{{Name: "gone", ClusterId: 3, PortPosition: 5}}},
		&kvdpb.ArchiveConfig{AtMs: at(100).UnixMilli()})
	require.NoError(t, w.rebuild(f, Rebuild{}))
	require.Equal(t, []uint32{5}, w.retired)
}

func TestRebuildReservesPorts(t *testing.T) {
	w := newWorld(t)
	require.NoError(t, w.rebuild(newFiles(t), Rebuild{}))
	require.Equal(t, []uint32{1, 2, 3, 4}, w.retired)
}
