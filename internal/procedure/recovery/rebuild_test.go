package recovery

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/internal/procedure/provision"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestReplaceReversesAMistakenTenantRestore(t *testing.T) {
	f, w, c := newFiles(t), newWorld(t), newCluster("idle")
	// `tenant restore` has replaced revision 3, the last one in the backup, with other data.
	c.record.Restored, c.revision, c.compacted, w.clusters["idle"] = true, 3+provision.RestoreBump, 3+provision.RestoreBump, c
	require.Error(t, w.rebuild(f, Rebuild{Only: []string{"idle"}}))
	require.Contains(t, strings.Join(w.said, "\n"), "has other data than the backup")
	require.NoError(t, w.rebuild(f, Rebuild{Only: []string{"idle"}, Replace: true}))
	w.requireTenant(t, "idle", 2)
	require.Greater(t, w.clusters["idle"].revision, c.revision)
}

func TestReplacedTenantKeepsItsOwnBackup(t *testing.T) {
	f := newFiles(t)
	for _, name := range []string{"a", "idle"} { // with another backup at that time, and with none
		w := newWorld(t)
		w.clusters[name] = newCluster(name)
		w.clusters[name].settings = map[string]string{targetSetting: "file:///present", keysSetting: "present"}
		require.NoError(t, w.rebuild(f, Rebuild{Only: []string{name}, At: at(100), Replace: true}))
		require.Equal(t, 1, w.clusters[name].restores)
		require.Subset(t, w.clusters[name].settings, map[string]string{targetSetting: "file:///present", keysSetting: "present"})
	}
}

func TestOwnBackupResumesWithTheKeysOfALaterRestore(t *testing.T) {
	f, w := newFiles(t), newWorld(t)
	own := func(second int, target, keys string) *kvdpb.ArchiveConfig {
		return &kvdpb.ArchiveConfig{AtMs: at(second).UnixMilli(), Settings: map[string]string{targetSetting: target, keysSetting: keys}}
	}
	f.add("kvd-tenants/a-0000000000000008/", 300, 310, []string{"restored"}, own(300, "file:///own", "new"))
	f.add("kvd-tenants/a-0000000000000009/", 310, 320, []string{"unrelated"}, own(310, "file:///unrelated", "other"))
	require.NoError(t, w.rebuild(f, Rebuild{At: at(100)}))
	require.Subset(t, w.clusters["a"].settings, map[string]string{targetSetting: "file:///own", keysSetting: "new"})
}

func TestLostStateDoesNotBringBackARetiredKey(t *testing.T) {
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

func TestRepeatedRebuildFailsIfTheStorageDoes(t *testing.T) {
	f, w := newFiles(t), newWorld(t)
	require.NoError(t, w.rebuild(f, Rebuild{NoBackup: true}))
	clear(w.clusters["a"].limits) // as after an interruption
	f.unavailable = "kvd-tenants/a-"
	require.ErrorContains(t, w.rebuild(f, Rebuild{}), "1 of 3 tenants failed")
	f.unavailable = ""
	require.NoError(t, w.rebuild(f, Rebuild{}))
	w.requireTenant(t, "a", 1)
	require.ErrorContains(t, w.rebuild(f, Rebuild{Keys: new("other")}), "use kvctl backup start")
}

func TestNamedFindsThePresentTenant(t *testing.T) {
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

// Older releases could store a base before the first log file.
func TestRebuildOfATenantThatHasOnlyABase(t *testing.T) {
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

func TestOnlyComparesKeysAndUsers(t *testing.T) {
	f, w, only := newFiles(t), newWorld(t), Rebuild{Only: []string{"idle"}}
	for range 2 {
		require.NoError(t, w.rebuild(f, only))
	}
	require.Equal(t, "Tenant idle: already exists, skipped", w.said[1])
	w.clusters["idle"].authRev = 5
	require.Error(t, w.rebuild(f, only), "a user was added")
	w.clusters["idle"].revision++
	require.NoError(t, w.rebuild(f, only), "clients may use a tenant before an interrupted command is repeated")
	require.Contains(t, w.said[3], "written to after it was restored")
	w.clusters["idle"].sum++
	require.Error(t, w.rebuild(f, only), "it was restored from other keys")
	w.requireTenant(t, "idle", 2)
}

func TestReplaceAnUnreachableTenant(t *testing.T) {
	f, w := newFiles(t), newWorld(t)
	dir := "kvd-tenants/idle-0000000000000008/"
	f.add(dir, 260, 300, []string{"later"},
		&kvdpb.ArchiveConfig{AtMs: at(260).UnixMilli(), Settings: map[string]string{targetSetting: "file:///present", keysSetting: "present"}})
	f.put(dir+line.Prefix()+archive.Base{Revision: 2 * provision.RestoreBump, Time: at(300)}.Name(), nil)
	w.clusters["idle"], w.down = newCluster("idle"), "idle"
	w.clusters["idle"].record.ClusterId = 8
	require.Error(t, w.rebuild(f, Rebuild{Only: []string{"idle"}, At: at(100)}))
	require.NoError(t, w.rebuild(f, Rebuild{Only: []string{"idle"}, At: at(100), Replace: true}), w.said)
	w.requireTenant(t, "idle", 2)
	require.Contains(t, w.said[1], "Warning: the existing tenant did not respond")
	require.Greater(t, w.clusters["idle"].revision, int64(2*provision.RestoreBump+provision.RestoreBump/2))
	require.Subset(t, w.clusters["idle"].settings, map[string]string{targetSetting: "file:///present", keysSetting: "present"})
}

// Older releases did not record retired ports.
func TestPortsOfFormerTenantsAreRetiredWithoutAList(t *testing.T) {
	f, w := &files{t: t}, newWorld(t)
	f.add("kvd-tenants/gone-0000000000000003/", 0, 100, []string{"gone"})
	f.add("", 0, 300, []string{"host"},
		&kvdpb.ArchiveConfig{AtMs: at(0).UnixMilli(), Tenants: []*kvdpb.ArchiveTenant{{Name: "gone", ClusterId: 3, PortPosition: 5}}},
		&kvdpb.ArchiveConfig{AtMs: at(100).UnixMilli()})
	require.NoError(t, w.rebuild(f, Rebuild{}))
	require.Equal(t, []uint32{5}, w.retired)
}
