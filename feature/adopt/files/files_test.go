package files

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/feature/adopt/plan"
	"github.com/kvd-io/kvd/version"
)

const etcdLog = "0000000000000000-0000000000000000.wal"

type member struct {
	t         *testing.T
	path, wal string
}

func newMember(t *testing.T) *member {
	m := &member{t: t, path: t.TempDir(), wal: t.TempDir()}
	m.write(m.path, "member/snap/db")
	m.write(m.path, "fixtures/peer/cert.pem")
	m.write(m.wal, etcdLog)
	return m
}

func (m *member) write(dir, name string) {
	require.NoError(m.t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700))
	require.NoError(m.t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
}

// fence fences the directory, optionally stores a plan, and returns the record.
func (m *member) fence(plan *plan.Plan) Record {
	d, err := Open(m.path)
	require.NoError(m.t, err)
	defer d.Close()
	require.NoError(m.t, d.Fence(m.wal))
	if plan != nil {
		require.NoError(m.t, d.StorePlan(plan))
	}
	require.FileExists(m.t, filepath.Join(m.path, "member"))
	require.FileExists(m.t, filepath.Join(d.EtcdMember(), "snap/db"))
	return d.Record
}

// convert returns the locked directory of a member that has not joined its cluster yet.
func (m *member) convert() *datadir.Dir {
	m.fence(nil)
	d, err := Open(m.path)
	require.NoError(m.t, err)
	defer d.Close()
	store, err := d.Claim()
	require.NoError(m.t, err)
	m.t.Cleanup(func() { _ = store.Close() })
	require.NoError(m.t, store.WriteIdentity(datadir.Identity{ClusterID: 1, MemberID: 2, Level: version.Level10}))
	for _, name := range []string{"shards/2/file", "tenants/1-2/file", "recovery.installed"} {
		m.write(m.path, name)
	}
	m.write(m.wal, "log/tie")
	m.write(m.wal, "ballast")
	return store
}

func (m *member) requireFiles(dir string, want ...string) {
	m.t.Helper()
	entries, err := os.ReadDir(dir)
	require.NoError(m.t, err)
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	require.ElementsMatch(m.t, want, names)
}

func intact(_, _ string) error { return nil }

func (m *member) requireUndone(force bool) {
	m.t.Helper()
	done, err := Undo(m.path, "", force, intact)
	require.NoError(m.t, err)
	require.True(m.t, done.Changed)
	for _, dir := range done.Aside {
		require.NoError(m.t, os.RemoveAll(dir))
	}
	m.requireFiles(m.path, "member", "fixtures")
	m.requireFiles(m.wal, etcdLog)
	require.FileExists(m.t, filepath.Join(m.path, "member/snap/db"))
}

func TestFenceKeepsItsIDUntilItIsUndone(t *testing.T) {
	m := newMember(t)
	first := m.fence(nil)
	require.Equal(t, first, m.fence(nil))
	m.requireUndone(false)
	second := m.fence(&plan.Plan{Source: 1})
	require.NotEqual(t, first.Fence, second.Fence)
	require.Equal(t, second, m.fence(nil))

	// An operator may also move etcd's directory back by hand.
	require.NoError(t, exchange(filepath.Join(m.path, "member"), filepath.Join(m.path, "etcd-member")))
	third := m.fence(nil)
	require.NotEqual(t, second.Fence, third.Fence)
	require.Nil(t, third.Plan)
}

func TestInterruptedFenceCanBeCompletedOrUndone(t *testing.T) {
	for name, interrupt := range map[string]func(*member){
		"before the exchange": func(m *member) {
			m.write(m.path, "adoption/state.json.tmp")
			m.write(m.path, "etcd-member")
		},
		"between the renames": func(m *member) {
			require.NoError(m.t, os.Rename(filepath.Join(m.path, "member"), filepath.Join(m.path, "etcd-member")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMember(t)
			interrupt(m)
			m.fence(nil)

			m = newMember(t)
			interrupt(m)
			_, err := Undo(m.path, "", false, intact)
			require.NoError(t, err)
			require.FileExists(t, filepath.Join(m.path, "member/snap/db"))
			require.False(t, Kept(m.path))
		})
	}
}

func TestUndoNeedsForceOnceTheMemberHasTheData(t *testing.T) {
	m := newMember(t)
	m.fence(&plan.Plan{Source: 1})
	_, err := Undo(m.path, "", false, intact)
	require.ErrorIs(t, err, ErrConverted)
	m.requireUndone(true)

	store := m.convert()
	_, err = Undo(m.path, "", false, intact)
	require.ErrorIs(t, err, ErrConverted)
	_, err = Undo(m.path, "", true, intact)
	require.ErrorContains(t, err, "in use by another process")
	require.NoError(t, store.Close())
	m.requireUndone(true)
}

func TestUndoNeedsNoForceIfTheOnlyMemberNeverServed(t *testing.T) {
	m := newMember(t)
	m.fence(&plan.Plan{Source: 1, Members: []plan.Member{{ID: 1}}})
	m.requireUndone(false)
}

func TestUndoVerifiesEtcdsFilesAndKeepsKvdsData(t *testing.T) {
	m := newMember(t)
	require.NoError(t, m.convert().Close())
	_, err := Undo(m.path, "", true, func(member, wal string) error {
		require.Equal(t, []string{filepath.Join(m.path, "etcd-member"), m.wal}, []string{member, wal})
		return os.ErrNotExist
	})
	require.ErrorIs(t, err, os.ErrNotExist)
	m.requireFiles(m.path, "member", "etcd-member", "adoption", "fixtures", "LOCK", "kvd.json", "shards", "tenants", "recovery.installed")

	// An undo is interrupted after it has moved the identity file.
	d, err := Open(m.path)
	require.NoError(t, err)
	require.NoError(t, d.giveUpFence())
	require.NoError(t, os.Mkdir(d.join(d.asideName()), 0o700))
	require.NoError(t, os.Rename(d.join("kvd.json"), d.join(d.asideName(), "kvd.json")))
	_, err = d.Claim()
	require.ErrorContains(t, err, "run that command again")
	d.Close()

	done, err := Undo(m.path, "", true, intact)
	require.NoError(t, err)
	m.requireFiles(m.path, "member", "fixtures", d.asideName())
	m.requireFiles(done.Aside[0], "kvd.json", "shards", "tenants", "recovery.installed")
	m.requireFiles(done.Aside[1], "log")
	require.NoError(t, Check(m.path, m.wal))
}

func TestCommandsNameTheDataDirectoryInTheirArgument(t *testing.T) {
	m := newMember(t)
	require.NoError(t, m.convert().Close())
	_, err := Undo(filepath.Dir(m.path), "", true, intact)
	require.ErrorContains(t, err, "such as "+m.path)
	_, err = Finish(filepath.Dir(m.path), "")
	require.ErrorContains(t, err, "such as "+m.path)
}

func TestUndoRefusesAWaitingMember(t *testing.T) {
	m := newMember(t)
	m.fence(nil)
	d, err := Open(m.path)
	require.NoError(t, err)
	defer d.Close()
	_, err = Undo(m.path, "", true, intact)
	require.ErrorContains(t, err, "in use by another process")
}

func TestFinishDeletesOnlyEtcdsFilesOfAJoinedMember(t *testing.T) {
	m := newMember(t)
	_, err := Finish(m.path, "")
	require.ErrorContains(t, err, "has not been converted")
	m.fence(nil)
	_, err = Finish(m.path, "")
	require.ErrorContains(t, err, "has not been converted")
	store := m.convert()
	_, err = Finish(m.path, "")
	require.ErrorContains(t, err, "has not joined")

	require.NoError(t, store.Record(1, []string{"http://a:2380"}))
	require.True(t, Kept(m.path))
	for _, want := range []bool{true, false} {
		done, err := Finish(m.path, "")
		require.NoError(t, err)
		require.Equal(t, want, done.Changed)
	}
	m.requireFiles(m.path, "member", "fixtures", "LOCK", "kvd.json", "shards", "tenants", "recovery.installed")
	m.requireFiles(m.wal, "log", "ballast")
	_, err = Undo(m.path, "", true, intact)
	require.ErrorContains(t, err, "no etcd files to return to")
}

func TestInterruptedFinishCanOnlyBeCompleted(t *testing.T) {
	m := newMember(t)
	require.NoError(t, m.convert().Record(1, []string{"http://a:2380"}))
	require.NoError(t, os.Rename(filepath.Join(m.path, "etcd-member"), filepath.Join(m.path, "etcd-member.finished")))
	_, err := Undo(m.path, "", true, intact)
	require.ErrorContains(t, err, "no etcd files to return to")
	done, err := Finish(m.path, "")
	require.NoError(t, err)
	require.True(t, done.Changed)
	require.NoDirExists(t, filepath.Join(m.path, "adoption"))
	m.requireFiles(m.wal, "log", "ballast")
}

func TestFinishNamesTheDataOfUndoneConversions(t *testing.T) {
	m := newMember(t)
	require.NoError(t, m.convert().Record(1, []string{"http://a:2380"}))
	aside := []string{filepath.Join(m.path, "kvd-undone-1"), filepath.Join(m.wal, "kvd-undone-1")}
	for _, dir := range aside {
		require.NoError(t, os.Mkdir(dir, 0o700))
	}
	for _, walDir := range []string{"", m.wal} {
		done, err := Finish(m.path, walDir)
		require.NoError(t, err)
		require.Equal(t, aside, done.Aside)
	}
}
