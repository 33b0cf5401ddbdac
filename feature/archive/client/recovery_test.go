package client

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/archive"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// newFiles returns a backup of the seconds 0 to 300:
//
//   - Tenant a has a backup of its own. Tenant idle stored its last file at 250.
//   - Tenant gone was purged at 200, when the keys changed too.
//   - Tenant young was created at 200, but has a snapshot only from 220.
func newFiles(t *testing.T) *files {
	f, batch := &files{t: t}, []*kvdpb.Limit{{Name: "batch", Writes: 10}}
	tenant := func(name string, id uint32, from, to int, own map[string]string) *kvdpb.ArchiveTenant {
		f.add(fmt.Sprintf("kvd-tenants/%s-%016x/", name, id), from, to, []string{"old", name},
			&kvdpb.ArchiveConfig{AtMs: at(from).UnixMilli(), Settings: own, Limits: batch})
		limits := tenantspec.DefaultLimits()
		limits.Bytes = 1000
		return &kvdpb.ArchiveTenant{Name: name, ClusterId: uint64(id), PortPosition: id, Port: 100 + id, ClientCa: []byte("CA of " + name), Limits: limits}
	}
	a := tenant("a", 1, 0, 300, map[string]string{"history-seconds": "60", targetSetting: "file:///own"})
	idle, gone, young := tenant("idle", 2, 0, 250, nil), tenant("gone", 3, 0, 201, nil), tenant("young", 4, 220, 300, nil)
	settings := func(keys string) map[string]string {
		return map[string]string{"merge-small": "on", targetSetting: "file:///backup", tenantsSetting: "on", keysSetting: keys}
	}
	f.add("", 0, 300, []string{"host"},
		&kvdpb.ArchiveConfig{AtMs: at(0).UnixMilli(), Settings: settings("leaked"), Limits: batch, Tenants: []*kvdpb.ArchiveTenant{a, idle, gone}},
		&kvdpb.ArchiveConfig{
			AtMs: at(200).UnixMilli(), Settings: settings("new"), Limits: batch, Tenants: []*kvdpb.ArchiveTenant{a, idle, young}, RetiredPorts: []uint32{3},
		})
	return f
}

func (w *world) rebuild(f *files, r Rebuild) error {
	r.Fleet, r.Open, r.Say, r.TempDir = w.fleet(), f.open, w.say, w.dir
	return r.Run(f.t.Context())
}

func (w *world) requireTenant(t *testing.T, name string, port uint32) {
	t.Helper()
	c := w.clusters[name]
	require.NotNil(t, c, name)
	require.Equal(t, []string{name}, c.values, "the history does not count against the quota")
	require.Equal(t, fmt.Sprint(port, "CA of "+name, 1000), fmt.Sprint(c.record.Port, string(c.record.ClientCa), c.record.Limits.Bytes))
	require.Contains(t, c.limits, "batch")
	require.Equal(t, 1, c.restores)
}

func TestRebuildCanBeRepeatedAfterAnyFailure(t *testing.T) {
	f := newFiles(t)
	run := func(w *world) error { return w.rebuild(f, Rebuild{At: at(100)}) }
	interrupt(t, func() *world {
		w := newWorld(t)
		w.clusters["idle"] = newCluster("idle") // an empty tenant already exists, and uses the port of tenant a
		w.clusters["idle"].record.Port = 1
		return w
	}, run, func(w *world) {
		require.NoError(t, run(w), w.said)
		for i, name := range []string{"a", "idle", "gone"} {
			w.requireTenant(t, name, uint32(i+1))
		}
		require.Len(t, w.clusters, 4)
		require.Equal(t, map[string]string{"history-seconds": "60", targetSetting: "file:///own", keysSetting: ""}, w.clusters["a"].settings)
		require.Equal(t, map[string]string{"merge-small": "on", targetSetting: "file:///backup", tenantsSetting: "on", keysSetting: "new"},
			w.clusters[""].settings)
		require.Contains(t, w.clusters[""].limits, "batch")
		require.Equal(t, []uint32{1, 2, 3, 4}, w.retired)
	})
}

func TestRebuildFailsUnlessAllTenantsMatchTheBackup(t *testing.T) {
	f, w := newFiles(t), newWorld(t)
	require.NoError(t, w.rebuild(f, Rebuild{DryRun: true}))
	require.Len(t, w.clusters, 1)
	require.Empty(t, w.clusters[""].settings)

	w.clusters["a"] = newCluster("a")
	w.clusters["a"].revision = 3 * tenantclient.RestoreBump
	require.ErrorContains(t, w.rebuild(f, Rebuild{At: at(210)}), "2 of 3 tenants failed")
	require.Regexp(t, `(?s)a: FAILED: .*--replace.*young: FAILED`, strings.Join(w.said, "\n"))
	require.Empty(t, w.clusters[""].settings[targetSetting])
	w.requireTenant(t, "idle", 2)

	require.NoError(t, w.rebuild(f, Rebuild{At: at(210), Replace: true, Except: []string{"young"}, Target: "file:///other"}))
	w.requireTenant(t, "a", 1)
	w.requireTenant(t, "idle", 2)
	require.Greater(t, w.clusters["a"].revision, int64(3*tenantclient.RestoreBump))
	require.Equal(t, "file:///other", w.clusters[""].settings[targetSetting])
	require.ErrorContains(t, w.rebuild(f, Rebuild{}), "not a newly restored one")
}

func TestRebuildWarnsIfBackupOfIdleTenantEndsBeforeRequestedTime(t *testing.T) {
	w := newWorld(t)
	require.NoError(t, w.rebuild(newFiles(t), Rebuild{At: at(290)}))
	w.requireTenant(t, "idle", 2)
	require.Regexp(t, `idle: restored .*Warning: its backup ends 40s before`, strings.Join(w.said, "\n"))
}

func TestSingleTenantRebuildRestoresPurgedTenant(t *testing.T) {
	f, w := newFiles(t), newWorld(t)
	w.clusters[""].settings[targetSetting] = "file:///backup"
	require.ErrorContains(t, w.rebuild(f, Rebuild{Only: []string{"gon"}}), "no files of tenant gon")
	require.NoError(t, w.rebuild(f, Rebuild{Only: []string{"gone"}}))
	w.requireTenant(t, "gone", 3)
	require.Len(t, w.clusters, 2)
	require.Len(t, w.clusters[""].settings, 1)
}

func TestPeriodIsNotFullyRestorableIfATenantHasNoBackupForIt(t *testing.T) {
	b, err := newFiles(t).open(0)
	require.NoError(t, err)
	o, err := b.Overview(t.Context())
	require.NoError(t, err)
	var got []string
	for _, p := range o.Parts {
		got = append(got, fmt.Sprint(p.Tenant, " ", p.Former))
	}
	for _, p := range o.Complete {
		got = append(got, fmt.Sprint(p.From.Sub(at(0)), " to ", p.To.Sub(at(0)).Round(time.Second)))
	}
	require.Equal(t, []string{" false", "a false", "gone true", "idle false", "young false", "0s to 3m20s", "3m40s to 5m0s"}, got)
}

func TestBackupVerifyReportsProblemsOfEveryTenant(t *testing.T) {
	f := newFiles(t)
	v := Verifier{TempDir: t.TempDir(), Say: t.Logf, Verified: func(*archive.Verified) {}}
	b, err := f.open(0)
	require.NoError(t, err)
	require.NoError(t, v.Backup(t.Context(), b))
	stale := &kvdpb.TenantStatus{Tenant: &kvdpb.Tenant{Name: "idle", ClusterId: 2}, Seats: []*kvdpb.SeatStatus{
		{Report: &kvdpb.SeatReport{Backup: &kvdpb.ArchiverReport{Included: true, Writing: true, Revision: 9}}},
	}}
	base := line.Prefix() + archive.Base{Revision: 1, Time: at(0)}.Name()
	f.put(base, nil)
	f.put("kvd-tenants/gone-0000000000000003/"+base, nil)
	err = v.all(t.Context(), b, &live{fleet: newWorld(t).fleet(), tenants: []*kvdpb.TenantStatus{stale}})
	require.Regexp(t, `(?s)damaged.*tenant idle: revisions 4 to 9 are missing.*tenant gone in file`, err.Error())
}

func TestInterruptedBackupStartNeverMixesOldAndNewSettings(t *testing.T) {
	before := map[string]string{targetSetting: "file:///a", keysSetting: "", keepSetting: "30"}
	after := map[string]string{targetSetting: "file:///b", keysSetting: "key", keepSetting: "1", tenantsSetting: "on"}
	run := func(w *world) error {
		req := &kvdpb.BackupChangeRequest{Target: "file:///b", EncryptTo: new("key"), KeepDays: new(uint32(1)), Tenants: new(true)}
		return Start(t.Context(), w.fleet(), textutil.HostCluster, req, w.say)
	}
	interrupt(t, func() *world {
		w := newWorld(t)
		w.clusters[""].settings = maps.Clone(before)
		return w
	}, run, func(w *world) {
		now := w.clusters[""].settings
		require.Contains(t, []map[string]string{before, after}, now)
		require.NoError(t, run(w))
		require.Equal(t, "file:///b", now[targetSetting])
	})
}

func TestBackupStopFlushesEveryReachableTenant(t *testing.T) {
	w := newWorld(t)
	w.clusters[""].settings = map[string]string{targetSetting: "file:///a", tenantsSetting: "on"}
	w.clusters["a"], w.clusters["b"], w.down = newCluster("a"), newCluster("b"), "a"
	require.NoError(t, Stop(t.Context(), w.fleet(), w.say))
	require.True(t, w.clusters[""].flushed && w.clusters["b"].flushed)
	require.Contains(t, w.said, "Warning: tenant a: the last changes may be missing: interrupted.")
	require.Empty(t, w.clusters[""].settings[targetSetting])
}

func TestApplyingTenantDefinitionsContinuesIfOneTenantIsDown(t *testing.T) {
	w := newWorld(t)
	w.clusters["a"], w.clusters["b"], w.down = newCluster("a"), newCluster("b"), "a"
	current, err := w.fleet().Read(t.Context(), func(string) bool { return true })
	require.NoError(t, err)
	var exported strings.Builder
	require.NoError(t, tenantspec.Write(&exported, current.Tenants))
	require.Equal(t, 1, strings.Count(exported.String(), "settings:"), "unknown settings must not be exported as empty")
	settings := map[string]string{"merge-small": "on"}
	steps, err := tenantclient.Plan(current, []*tenantspec.Tenant{{Name: "a", Settings: settings}, {Name: "b", Settings: settings}}, false)
	require.NoError(t, err)
	require.Equal(t, 1, w.fleet().Apply(t.Context(), steps, func(*tenantclient.Step) {}))
	require.Contains(t, steps[0].Error, "cannot read the settings of tenant a")
	require.Equal(t, settings, w.clusters["b"].settings)
}
