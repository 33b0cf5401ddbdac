package client

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const shopDir = "kvd-tenants/shop-0000000000000001/"

func tenantRecord(name string, id uint64) *kvdpb.ArchiveTenant {
	return &kvdpb.ArchiveTenant{Name: name, ClusterId: id, Limits: tenantspec.DefaultLimits()}
}

// branch adds a timeline of a host cluster and of its tenant "shop". owner is used as the stored
// value and as the encryption key. parent is -1 for the first timeline.
func (f *files) branch(number, parent, from, to int, owner string) {
	f.number = number
	f.add("", from, to, []string{owner}, &kvdpb.ArchiveConfig{
		AtMs: at(from).UnixMilli(), Tenants: []*kvdpb.ArchiveTenant{tenantRecord("shop", 1)},
		Settings: map[string]string{tenantsSetting: "on", targetSetting: "file:///backup", keysSetting: owner},
	})
	f.add(shopDir, from, to, []string{owner}, &kvdpb.ArchiveConfig{AtMs: at(from).UnixMilli()})
	prefix := archive.Timeline{Cluster: line.Cluster, Number: number}.Prefix()
	w := archive.TimelineWriter{Incarnation: uint64(10 + number), Parent: parent + 1, AfterMs: at(from).UnixMilli(), StartedMs: at(from).UnixMilli()}
	if f.unforced {
		w.Incarnation = 10
	}
	f.put(prefix+w.Name(), nil)
	w.Host, w.Incarnation = w.Incarnation, w.Incarnation+10
	f.put(shopDir+prefix+w.Name(), nil)
}

func (f *files) backup() *Backup {
	b, err := f.open(0)
	require.NoError(f.t, err)
	return b
}

func TestReadersAskWhichConcurrentTimelineIsMeant(t *testing.T) {
	f, ctx := &files{t: t}, t.Context()
	v := Verifier{TempDir: t.TempDir(), Say: t.Logf, Verified: func(*archive.Verified) {}}
	rebuilds := func(owner string) {
		t.Helper()
		w := newWorld(t)
		require.NoError(t, w.rebuild(f, Rebuild{}), w.said)
		require.Equal(t, []string{owner}, w.clusters["shop"].values)
		require.Equal(t, owner, w.clusters[""].settings[keysSetting])
		require.NoError(t, v.Backup(ctx, f.backup()))
	}
	f.branch(0, -1, 0, 100, "production")
	f.branch(1, 0, 50, 200, "staging")
	b := f.backup()
	for when, want := range map[time.Time]error{{}: ErrConflict, at(150): ErrConflict, at(20): nil} {
		_, err := b.Resolve(ctx, archive.Point{Time: when})
		require.ErrorIs(t, err, want, when)
	}
	_, err := b.Overview(ctx)
	require.ErrorIs(t, err, ErrConflict)
	_, err = b.Named(ctx, "shop", time.Time{})
	require.ErrorIs(t, err, ErrConflict)
	require.ErrorIs(t, v.Backup(ctx, b), ErrConflict)
	require.ErrorIs(t, newWorld(t).rebuild(f, Rebuild{}), ErrConflict)

	for i, owner := range []string{"staging", "production"} { // the first choice is a mistake
		f.chosen = b.Timelines[i].Timeline.String()
		rebuilds(owner)
		require.NoError(t, f.backup().Prefer(ctx, t.Logf))
		f.chosen = ""
		rebuilds(owner)
	}
	f.branch(2, 0, 210, 220, "forced production")
	require.ErrorIs(t, newWorld(t).rebuild(f, Rebuild{}), ErrBranched)
	require.NoError(t, f.prefer(2))
	rebuilds("forced production")
	f.branch(3, 1, 230, 240, "restarted staging")
	require.ErrorIs(t, newWorld(t).rebuild(f, Rebuild{}), ErrConflict)
}

func TestTimelinesWithoutMarkersAreComparedByTime(t *testing.T) {
	for from, want := range map[int]error{50: ErrConflict, 99: nil, 150: nil} {
		f := &files{t: t}
		f.add("", 0, 100, []string{"first"})
		f.number = 1
		f.add("", from, 200, []string{"second"})
		_, err := f.backup().Resolve(t.Context(), archive.Point{})
		require.ErrorIs(t, err, want, from)
	}
}

func TestRebuildIncludesTenantChangesAfterTheHostsBackupEnded(t *testing.T) {
	for change, row := range map[string]struct {
		record   *kvdpb.ArchiveTenant
		clusters int
	}{"created": {tenantRecord("new", 2), 3}, "restored": {tenantRecord("shop", 2), 2}, "renamed": {tenantRecord("new", 1), 2}} {
		f, name := &files{t: t}, row.record.Name
		f.branch(0, -1, 0, 100, "early")
		dir := fmt.Sprintf("kvd-tenants/%s-%016x/", name, row.record.ClusterId)
		f.add(dir, 110, 120, []string{"late"}, &kvdpb.ArchiveConfig{AtMs: at(110).UnixMilli()})
		w := newWorld(t)
		require.Error(t, w.rebuild(f, Rebuild{}), "older releases store no record")
		require.Contains(t, strings.Join(w.said, "\n"), name+": FAILED")
		require.NoError(t, w.rebuild(f, Rebuild{Except: []string{name}}))

		f.add(dir, 110, 120, []string{"late"}, &kvdpb.ArchiveConfig{AtMs: at(110).UnixMilli(), Record: row.record})
		for _, r := range []Rebuild{{Only: []string{name}, At: at(115)}, {}} {
			w = newWorld(t)
			require.NoError(t, w.rebuild(f, r), change)
			require.Equal(t, []string{"late"}, w.clusters[name].values, change)
		}
		require.Len(t, w.clusters, row.clusters, change)
	}
}

func TestBackupOfAnotherOwnerIsRecognized(t *testing.T) {
	f := &files{t: t}
	check := func(name string) error { return f.backup().CheckOwner(t.Context(), name, time.Time{}) }
	f.add("", 0, 10, []string{"v"})
	require.ErrorContains(t, check("shop"), "does not record")
	f.put(line.Prefix()+archive.TimelineWriter{Incarnation: 1}.Name(), nil)
	require.ErrorIs(t, check("shop"), ErrOtherOwner)
	f = &files{t: t}
	f.add("", 0, 10, []string{"v"}, &kvdpb.ArchiveConfig{Record: tenantRecord("shop", 1)})
	require.NoError(t, check("shop"))
	require.ErrorIs(t, check("other"), ErrOtherOwner)
}

func TestIdleTenantInheritsItsHostsConflict(t *testing.T) {
	host, tenant := &files{t: t}, &files{t: t}
	host.branch(0, -1, 0, 55, "production")
	tenant.branch(0, -1, 0, 40, "production")
	for _, f := range []*files{host, tenant} {
		f.branch(1, 0, 50, 60, "staging")
	}
	b := tenant.backup()
	require.ErrorIs(t, b.unambiguous(), ErrBranched)
	b.inheritConflict(t.Context(), host)
	require.ErrorIs(t, b.unambiguous(), ErrConflict)

	// The preference holds both before and after the tenant's next file.
	tenant.put(b.tree.Preference(b.Timelines[1]), nil)
	for range 2 {
		b = tenant.backup()
		require.NoError(t, b.unambiguous())
		require.Equal(t, line, b.Timelines[0].Timeline)
		tenant.put(line.Prefix()+archive.Log{From: 3, To: 2, Time: at(100)}.Name(), nil)
	}
}

func (f *files) prefer(number int) error {
	f.chosen = archive.Timeline{Cluster: line.Cluster, Number: number}.String()
	defer func() { f.chosen = "" }()
	return f.backup().Prefer(f.t.Context(), f.t.Logf)
}

func TestTimelineThatTheClusterLeftIsNotRestoredSilently(t *testing.T) {
	for _, unforced := range []bool{false, true} {
		f := &files{t: t, unforced: unforced}
		f.branch(0, -1, 0, 200, "other")
		f.put(line.Prefix()+archive.TimelineWriter{Incarnation: 10, StartedMs: at(45).UnixMilli()}.Name(), nil)
		f.put(line.Prefix()+archive.Log{From: 3, To: 9, Time: at(210)}.Name(), nil)
		f.branch(1, 0, 50, 100, "production")
		if !unforced {
			require.NoError(t, f.prefer(1))
		}
		for p, want := range map[archive.Point]error{{Time: at(20)}: nil, {Time: at(150)}: ErrConflict, {Revision: 9}: ErrConflict} {
			_, err := f.backup().Resolve(t.Context(), p)
			require.ErrorIs(t, err, want, "%v, unforced: %t", p, unforced)
		}
	}
}

func TestRebuildLeavesOutTheTenantsOfATwin(t *testing.T) {
	f := &files{t: t, unforced: true, chosen: line.String()}
	f.branch(0, -1, 0, 100, "production")
	f.number = 1
	f.add("", 50, 200, []string{"staging"})
	for id, name := range map[uint64]string{2: "shop", 3: "new"} {
		config := &kvdpb.ArchiveConfig{AtMs: at(150).UnixMilli(), Record: tenantRecord(name, id)}
		f.add(fmt.Sprintf("kvd-tenants/%s-%016x/", name, id), 150, 200, []string{"staging"}, config)
	}
	for _, r := range []Rebuild{{}, {Only: []string{"shop"}}} {
		w := newWorld(t)
		require.NoError(t, w.rebuild(f, r))
		require.Equal(t, []string{"production"}, w.clusters["shop"].values)
		require.NotContains(t, w.clusters, "new")
	}
}

func TestIdleTenantOfTwinsNeedsItsOwnChoice(t *testing.T) {
	f, ctx := &files{t: t, unforced: true}, t.Context()
	f.branch(0, -1, 0, 40, "production")
	f.add("", 0, 70, []string{"production"})
	f.branch(1, 0, 50, 60, "staging")
	require.ErrorIs(t, f.prefer(0), ErrConflict)
	shop, err := f.backup().Named(ctx, "shop", time.Time{})
	require.NoError(t, err)
	_, _, err = shop.Resolve(ctx, archive.Point{})
	require.ErrorIs(t, err, ErrConflict)

	own := &files{t: t, chosen: line.String()} // the tenant's directory
	own.add("", 0, 40, []string{"production"})
	own.number = 1
	own.add("", 50, 60, []string{"staging"})
	b := own.backup()
	b.inheritConflict(ctx, f)
	require.NoError(t, b.Prefer(ctx, t.Logf))
	f.put(shopDir+line.Prefix()+own.backup().Timelines[0].Markers[0], nil)
	shop, err = f.backup().Named(ctx, "shop", time.Time{})
	require.NoError(t, err)
	wanted, _, err := shop.Resolve(ctx, archive.Point{})
	require.NoError(t, err)
	require.Equal(t, line, wanted.Catalog.Timeline)
}

func TestCopyThatStartedAfterTheOriginalEnded(t *testing.T) {
	f := &files{t: t}
	f.branch(0, -1, 0, 100, "production")
	f.branch(1, 0, 150, 200, "forced")
	b, ctx := f.backup(), t.Context()
	for when, want := range map[time.Time]error{{}: ErrBranched, at(170): ErrBranched, at(20): nil} {
		_, err := b.Resolve(ctx, archive.Point{Time: when})
		require.ErrorIs(t, err, want, when)
	}
	_, err := b.Named(ctx, "shop", time.Time{})
	require.ErrorIs(t, err, ErrBranched)
	require.ErrorIs(t, newWorld(t).rebuild(f, Rebuild{}), ErrBranched)
	f.chosen = line.String()
	require.ErrorIs(t, newWorld(t).rebuild(f, Rebuild{}), ErrBranched, "the copy's keys must not become the cluster's")

	for number, owner := range []string{"production", "forced"} {
		require.NoError(t, f.prefer(number))
		w := newWorld(t)
		require.NoError(t, w.rebuild(f, Rebuild{}))
		require.Equal(t, []string{owner}, w.clusters["shop"].values)
		require.Equal(t, owner, w.clusters[""].settings[keysSetting])
	}

	f.branch(2, 0, 250, 300, "staging")
	require.NoError(t, f.prefer(1))
	w := newWorld(t)
	require.NoError(t, w.rebuild(f, Rebuild{}))
	require.Equal(t, []string{"forced"}, w.clusters["shop"].values)
	require.Equal(t, "forced", w.clusters[""].settings[keysSetting])
}

func TestSameIncarnationBranchesOnlyIfItLacksStoredRevisions(t *testing.T) {
	for inherited, want := range map[int64]error{3: nil, 2: ErrBranched} { // a migration, and an older disk image
		f := &files{t: t}
		f.add("", 0, 100, []string{"early", "late"})
		f.put(line.Prefix()+archive.TimelineWriter{Incarnation: 10}.Name(), nil)
		f.number = 1
		f.add("", 150, 200, []string{"next"})
		f.put(archive.Timeline{Cluster: line.Cluster, Number: 1}.Prefix()+archive.TimelineWriter{Incarnation: 10, Parent: 1, Inherited: inherited}.Name(), nil)
		_, err := f.backup().Resolve(t.Context(), archive.Point{})
		require.ErrorIs(t, err, want)
	}
}

func TestDiscardedCopyWithoutMarkersIsNoAncestor(t *testing.T) {
	f := &files{t: t}
	for number, span := range [][2]int{{0, 100}, {40, 60}, {150, 200}} {
		f.number = number
		f.add("", span[0], span[1], []string{"v"})
	}
	require.NoError(t, f.prefer(2))
	wanted, err := f.backup().Resolve(t.Context(), archive.Point{Time: at(50)})
	require.NoError(t, err)
	require.Equal(t, line, wanted.Catalog.Timeline)
}

func TestRestartWithForceNewClusterLeavesNoGap(t *testing.T) {
	for inherited, restorable := range map[int64]bool{2: true, 1: false} { // 1: an older disk image
		f, next := &files{t: t}, archive.Timeline{Cluster: line.Cluster, Number: 1}.Prefix()
		f.branch(0, -1, 0, 100, "production")
		f.put(next+archive.Base{Revision: 2, Time: at(150)}.Name(), nil)
		f.put(next+archive.TimelineWriter{Incarnation: 11, Parent: 1, Inherited: inherited}.Name(), nil)
		for _, p := range []archive.Point{{Time: at(120)}, {Revision: 2}} {
			wanted, err := f.backup().Resolve(t.Context(), p)
			require.Equal(t, restorable, err == nil && wanted.Revision == 2 && wanted.Catalog.Timeline == line, "%v: %v", p, err)
		}
	}
}
