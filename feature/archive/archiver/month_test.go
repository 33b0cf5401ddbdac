package archiver

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

var monthSeeds = flag.Uint64("month-seeds", 1, "number of seeds for the simulated month")

// monthPlan has the number of simulated days, and the days of a tenant's creation and deletion.
var monthPlan = struct{ days, createDay, deleteDay int }{monthDays, 11, 13}

const (
	monthDays = 30
	day       = 24 * time.Hour
	// settled is how long it takes, with slowIntervals, until a change is certain to be in
	// the backup.
	settled = 5 * time.Minute
)

// month applies random changes and faults to a simulated cluster (world), and checks its backup.
type month struct {
	*world
	t   *testing.T
	rng *rand.Rand
	// root holds the whole backup, and storage this cluster's part of it.
	root    *storetest.Memory
	storage store.Store
	// tenants are those in service, and deleted the former ones.
	tenants, deleted []*month
	// record is set for a tenant.
	record *kvdpb.ArchiveTenant
	// corrupted is when the test last damaged the backup or caused a gap in it.
	corrupted time.Time
	// restored and refused count the checked points in time that could and could not be restored.
	restored, refused int
	// rebuilt counts the tenants that were restored together with their host cluster.
	rebuilt int
}

// TestRestoresAreExactOverASimulatedMonth checks that every point that is reported as restorable
// restores to exactly the state of that time, that every other point is refused, and that problems
// are reported if and only if something was lost. It does so for a host cluster and for its
// tenants, which come and go.
func TestRestoresAreExactOverASimulatedMonth(t *testing.T) {
	for seed := range *monthSeeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newMonth(t, seed)
				m.createTenant("old", false)
				for n := range monthPlan.days {
					switch n {
					case monthPlan.createDay:
						m.createTenant("new", seed%2 == 0)
					case monthPlan.deleteDay:
						m.deleteTenant()
					}
					m.oneDay(n)
					m.check()
					for _, tenant := range m.tenants {
						tenant.check()
					}
					m.checkTenants()
				}
				if monthPlan.days < monthDays {
					require.Positive(t, m.restored)
					return
				}
				require.Greater(t, m.tenants[0].restored, 20)
				require.Positive(t, m.rebuilt)
				require.Empty(t, catalogs(t, m.deleted[0].storage), "the backup of a deleted tenant expires")
				if seed%2 == 0 {
					tenant := m.tenants[0]
					tenant.storage = below{m.root, "own/"}
					tenant.requireRestores(catalogs(t, tenant.storage), archive.Point{}, tenant.now())
				}
				require.Greater(t, m.restored, 50)
				require.Greater(t, m.refused, 5)
				oldest := time.Since(time.UnixMilli(m.report().OldestMs))
				require.Greater(t, oldest, 5*day, "the retention period")
				require.Less(t, oldest, 9*day, "expired files are removed")
			})
		})
	}
}

func newMonth(t *testing.T, seed uint64) *month {
	root := &storetest.Memory{}
	m := &month{t: t, rng: rand.New(rand.NewPCG(seed, 41)), root: root, storage: root, world: newWorld(t.TempDir(), root, 5)}
	m.startMembers()
	return m
}

func (m *month) startMembers() {
	m.incarnation.CompareAndSwap(0, 1)
	for _, id := range []uint64{1, 2} {
		m.start(id)
		m.t.Cleanup(func() { m.crash(id) })
	}
	time.Sleep(settled)
}

// createTenant adds a tenant, optionally with a backup of its own as well.
func (m *month) createTenant(name string, ownBackup bool) {
	record := &kvdpb.ArchiveTenant{Name: name, ClusterId: m.rng.Uint64()}
	where := archive.TenantTarget(backuptarget.Target{Directory: "/backup"}, name, record.ClusterId)
	tenant := &month{t: m.t, rng: m.rng, root: m.root, storage: storeAt(m.root, where), record: record}
	tenant.world = newWorld(m.t.TempDir(), m.root, 5)
	tenant.host, tenant.included = m.world, proto.CloneOf(m.settings)
	tenant.included.BackupTarget, tenant.settings.BackupTarget = new(where.String()), nil
	if ownBackup {
		tenant.settings.BackupTarget = new("file:///backup/own")
	}
	m.tenants = append(m.tenants, tenant)
	m.recordTenants()
	tenant.startMembers()
}

// deleteTenant deletes the oldest tenant.
func (m *month) deleteTenant() {
	tenant := m.tenants[0]
	m.tenants, m.deleted = m.tenants[1:], append(m.deleted, tenant)
	m.recordTenants()
	time.Sleep(settled)
	tenant.member(1).Flush(m.t.Context())
	tenant.crash(1)
	tenant.crash(2)
}

func (m *month) recordTenants() {
	config := &kvdpb.ArchiveConfig{}
	for _, tenant := range m.tenants {
		config.Tenants = append(config.Tenants, tenant.record)
	}
	m.change(func(s *state) { s.config = config })
}

// clusters returns the host cluster and its tenants.
func (m *month) clusters() []*month { return append([]*month{m}, m.tenants...) }

func (m *month) oneDay(n int) {
	end := time.Now().Add(day)
	switch {
	case n%10 == 3 || n%10 == 4: // idle, except for users, roles and leases on the second day
		for range n % 10 / 4 * 6 {
			for _, c := range m.clusters() {
				c.change(c.changeState)
			}
			time.Sleep(time.Hour)
		}
	case n%10 == 6:
		m.outage(n == 16)
	case n%5 == 2:
		m.work(6)
		m.clusters()[n/5%len(m.clusters())].damage()
	default:
		m.work(4)
		victim := 1 + m.rng.Uint64N(2)
		for _, c := range m.clusters() {
			c.crash(victim)
		}
		m.work(4)
		for _, c := range m.clusters() {
			c.start(victim)
		}
		time.Sleep(settled)
		m.work(4)
	}
	time.Sleep(max(time.Until(end), 2*slowIntervals.survey))
}

func (m *month) work(changes int) {
	for range changes {
		for _, c := range m.clusters() {
			c.change(c.changeAnything)
		}
		time.Sleep(2*settled + time.Duration(m.rng.Int64N(int64(40*time.Minute))))
	}
}

func (m *month) changeAnything(s *state) {
	if m.rng.IntN(2) == 0 {
		m.changeState(s)
		return
	}
	leases := append(slices.Sorted(maps.Keys(s.leases)), 0)
	for range 1 + m.rng.IntN(3) {
		key, value := fmt.Sprint("k", m.rng.IntN(8)), fmt.Sprint(m.rng.Uint32())
		if s.keys[key] != nil && m.rng.IntN(3) == 0 {
			value = ""
		}
		m.write(s, key, value, leases[m.rng.IntN(len(leases))])
	}
}

// changeState grants or revokes a lease, or replaces the users and roles.
func (m *month) changeState(s *state) {
	id := 1 + m.rng.Int64N(4)
	switch {
	case m.rng.IntN(2) == 0:
		name := fmt.Sprint("n", m.rng.Uint32())
		auth, err := authstate.FromProto(&kvdpb.AuthState{
			Enabled: m.rng.IntN(2) == 0, Revision: s.auth.Revision() + 1, Secret: make([]byte, authstate.SecretBytes),
			Users: []*kvdpb.AuthUser{{Name: name, Roles: []string{name}}, {Name: "root", Roles: []string{"root"}}},
			Roles: []*kvdpb.AuthRole{{Name: name}},
		})
		require.NoError(m.t, err)
		s.auth = auth
	case s.leases[id] == 0:
		s.leases[id] = 100 + m.rng.Int64N(1000)
	default:
		delete(s.leases, id)
		for _, key := range slices.Sorted(maps.Keys(s.keys)) {
			if s.keys[key].Lease == id {
				m.write(s, key, "", 0)
			}
		}
	}
}

func (m *month) outage(discardHistory bool) {
	m.root.Fail(errors.New("the storage is unavailable"))
	m.work(10)
	for _, c := range m.clusters() {
		require.Greater(m.t, c.report().BehindSeconds, int64(3600), "the alert fires")
	}
	if discardHistory {
		for range 3 {
			m.change(func(s *state) { m.write(s, "lost", "x", 0); m.oldest = s.revision })
			time.Sleep(2 * settled)
		}
		m.corrupted = time.Now()
	}
	m.root.Fail(nil)
	time.Sleep(settled)
	require.Equal(m.t, discardHistory, m.report().Problem != "", m.report().Problem)
}

// damage truncates a recent file that restores need, and later removes it.
func (m *month) damage() {
	time.Sleep(5 * slowIntervals.survey) // until merged files have replaced the small ones
	c := catalogs(m.t, m.storage)[0]
	newest := c.Bases[len(c.Bases)-1]
	names := []string{newest.Name()}
	for _, l := range c.Logs {
		if !l.Empty() && l.To > newest.Revision && !slices.Contains(c.Covered(), l) {
			names = append(names, l.Name())
		}
	}
	name := c.Timeline.Prefix() + names[m.rng.IntN(len(names))]
	m.corrupted = time.Now()
	if m.rng.IntN(2) == 0 {
		require.NoError(m.t, m.storage.Put(m.t.Context(), name, strings.NewReader("x"), 1))
		time.Sleep(3 * slowIntervals.survey)
		require.Contains(m.t, m.report().Problem, "has shrunk")
		m.check()
	}
	require.NoError(m.t, m.storage.Remove(m.t.Context(), name))
	time.Sleep(3 * slowIntervals.survey)
	require.NotEmpty(m.t, m.report().Problem, name)
	m.corrupted = time.Now()
}

func (m *month) check() {
	r := m.report()
	require.Less(m.t, r.BehindSeconds, int64(60))
	require.Empty(m.t, r.Error)
	if time.Since(m.corrupted) > incidentLasts+2*slowIntervals.survey {
		require.Empty(m.t, r.Problem, "a false alarm")
	}
	lines := catalogs(m.t, m.storage)
	require.Len(m.t, lines, 1)
	if r.Problem == "" {
		v, err := archive.Verify(m.t.Context(), archive.Place{Store: m.storage}, lines[0], m.dir)
		require.NoError(m.t, err)
		require.Equal(m.t, r.GapFrom != 0, len(v.Gaps) > 0)
	}
	m.requireRestores(lines, archive.Point{}, m.now())
	states := locked(m.world, func() []state { return append(slices.Clone(m.states), state{since: time.Now().Add(-time.Hour)}) })
	for range 4 {
		i := len(states) - 2 - m.rng.IntN(min(len(states)-1, 70))
		lasted := states[i+1].since.Sub(states[i].since) - settled - time.Second
		if lasted <= 0 {
			continue
		}
		at := states[i].since.Add(settled + time.Duration(m.rng.Int64N(int64(lasted))))
		if slices.ContainsFunc(r.Windows, func(w *kvdpb.ArchiverWindow) bool { return w.FromMs <= at.UnixMilli() && at.UnixMilli() < w.ToMs }) {
			m.requireRestores(lines, archive.Point{Time: at}, states[i])
			m.restored++
			continue
		}
		_, err := m.restore(lines, archive.Point{Time: at})
		require.Error(m.t, err, "%s is outside %v", at, r.Windows)
		m.refused++
	}
}

// checkTenants rebuilds the cluster at a random time in its oldest restorable window: the backup
// must list the tenants of that time, and restore each of them unless its own files were damaged.
func (m *month) checkTenants() {
	w := m.report().Windows[0]
	at := time.UnixMilli(w.FromMs + m.rng.Int64N(w.ToMs-w.FromMs+1))
	want, ok := m.stateAt(at)
	if !ok {
		return
	}
	wanted, err := archive.Resolve(m.t.Context(), archive.Place{Store: m.storage}, catalogs(m.t, m.storage), archive.Point{Time: at})
	require.NoError(m.t, err)
	config, err := archive.ReadConfig(m.t.Context(), wanted)
	require.NoError(m.t, err)
	require.True(m.t, proto.Equal(want.config, &kvdpb.ArchiveConfig{Tenants: config.Tenants}), "%v at %s", config, at)
	for _, tenant := range slices.Concat(m.tenants, m.deleted) {
		state, ok := tenant.stateAt(at)
		// A tenant's daily snapshots are not in step with the host cluster's, so only the retention
		// period is common to both.
		if ok && slices.Contains(want.config.Tenants, tenant.record) && tenant.corrupted.Before(at.Add(-2*day)) && time.Since(at) < 6*day {
			tenant.requireRestores(catalogs(m.t, tenant.storage), archive.Point{Time: at}, state)
			m.rebuilt++
		}
	}
}

// stateAt returns the state at a time, unless that is too close to a change or to the present.
func (m *month) stateAt(at time.Time) (state, bool) {
	states := locked(m.world, func() []state { return slices.Clone(m.states) })
	for _, s := range slices.Backward(states) {
		if !s.since.After(at) {
			return s, at.Sub(s.since) >= settled && time.Since(at) >= time.Hour
		}
	}
	return state{}, false
}

func (m *month) restore(lines []*archive.Catalog, p archive.Point) (path string, err error) {
	wanted, err := archive.Resolve(m.t.Context(), archive.Place{Store: m.storage}, lines, p)
	if err != nil {
		return "", err
	}
	path = filepath.Join(m.dir, "restored.db")
	_, err = archive.Restore(m.t.Context(), archive.Restoring{Wanted: wanted, Output: path})
	return path, err
}

func (m *month) requireRestores(lines []*archive.Catalog, p archive.Point, want state) {
	t := m.t
	t.Helper()
	path, err := m.restore(lines, p)
	require.NoError(t, err, "%v", p)
	r, err := etcdfile.Open(path)
	require.NoError(t, err)
	defer r.Close()
	keys, wantKeys, leases := map[string]string{}, map[string]string{}, map[int64]int64{}
	require.NoError(t, r.Rows(t.Context(), func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		keys[string(kv.Key)] = fmt.Sprint(kv.Value, kv.Create, kv.Mod, kv.Version, kv.Lease)
		if rev.Tombstone {
			delete(keys, string(kv.Key))
		}
		return nil
	}))
	for key, kv := range want.keys {
		wantKeys[key] = fmt.Sprint(kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease)
	}
	require.Equal(t, wantKeys, keys, "%v", p)
	require.NoError(t, r.Leases(t.Context(), func(l etcdfile.Lease) error {
		leases[l.ID] = l.TTL
		return nil
	}))
	require.Equal(t, want.leases, leases, "%v", p)
	contents, err := r.Contents(t.Context())
	require.NoError(t, err)
	require.Equal(t, fmt.Sprint(backup.AuthContents(want.auth)), fmt.Sprint(contents.Auth), "%v", p)
}

// Restoring a revision returns the users of the time when that revision was written, even after its
// log file has been merged.
func TestRestoreToARevisionReturnsTheUsersThatExistedThen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMonth(t, 0)
		m.change(func(s *state) { m.write(s, "k", "1", 0) })
		want := m.now()
		for m.now().auth == want.auth {
			time.Sleep(2 * time.Minute)
			m.change(m.changeState)
		}
		m.change(func(s *state) { m.write(s, "k", "2", 0) })
		for range 2 {
			time.Sleep(3 * time.Hour)
			m.requireRestores(catalogs(t, m.storage), archive.Point{Revision: want.revision}, want)
		}
	})
}

func TestLossOfBackupFileWithAuthOrLeaseChangesIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMonth(t, 0)
		m.change(m.changeState)
		time.Sleep(settled)
		c := catalogs(t, m.storage)[0]
		last := slices.MaxFunc(c.Logs, func(a, b archive.Log) int { return a.Time.Compare(b.Time) })
		m.change(func(s *state) { m.write(s, "k", "1", 0) })
		time.Sleep(settled)
		require.NoError(t, m.storage.Remove(t.Context(), c.Timeline.Prefix()+last.Name()))
		lines := catalogs(t, m.storage)
		_, err := m.restore(lines, archive.Point{})
		require.ErrorContains(t, err, last.Name()+" is missing")
		_, err = archive.Verify(t.Context(), archive.Place{Store: m.storage}, lines[0], m.dir)
		require.ErrorContains(t, err, "is missing")
		time.Sleep(3 * slowIntervals.survey)
		require.Contains(t, m.report().Problem, "files were removed")
		m.requireRestores(catalogs(t, m.storage), archive.Point{}, m.now())
	})
}

func TestFlushWritesPendingChangesToBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMonth(t, 0)
		m.change(func(s *state) { m.write(s, "k", "1", 0) })
		for range 4 {
			m.change(m.changeState)
		}
		m.member(1).Flush(t.Context())
		m.requireRestores(catalogs(t, m.storage), archive.Point{}, m.now())
	})
}

// Clusters with the same cluster ID share a target without mixing their files.
func TestClustersWithSameIDKeepSeparateBackupsInOneTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		east := newMonth(t, 0)
		west := &month{world: newWorld(t.TempDir(), east.storage, 5), t: t, rng: rand.New(rand.NewPCG(1, 1)), storage: east.storage}
		west.start(1)
		defer west.crash(1)
		time.Sleep(settled)
		for range 3 {
			east.work(2)
			west.work(2)
		}
		for _, m := range []*month{east, west} {
			lines, err := archive.TimelinesNamed(t.Context(), m.storage, m.report().Line)
			require.NoError(t, err)
			m.requireRestores(lines, archive.Point{}, m.now())
		}
	})
}

// A cluster that was restored from an encrypted backup has lost the encryption keys. It must not
// write an unencrypted backup to the same target unless the operator explicitly asks for that.
func TestUnencryptedBackupNeedsOptInIfTargetHoldsEncryptedBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root := &storetest.Memory{}
		sealed := archive.Timeline{Cluster: 9}.Prefix() + archive.Base{Revision: 1, Time: time.Now(), Sealed: true}.Name()
		require.NoError(t, root.Put(t.Context(), sealed, strings.NewReader("x"), 1))
		w := newWorld(t.TempDir(), root, 5)
		w.start(1)
		time.Sleep(settled)
		require.Contains(t, w.report().Error, "--encrypt-to")
		require.Len(t, catalogs(t, root), 1)
		w.crash(1)

		w.settings.BackupEncryptTo = new("")
		w.start(1)
		defer w.crash(1)
		time.Sleep(settled)
		require.Empty(t, w.report().Error)
		require.Len(t, catalogs(t, root), 2)
	})
}
