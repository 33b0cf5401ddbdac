package files

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/feature/adopt/plan"
)

// serve converts the member, lets it join its cluster, and stops it.
func (m *member) serve() *member {
	store := m.convert()
	require.NoError(m.t, store.Record(1, []string{"http://a:2380"}))
	require.NoError(m.t, store.Close())
	return m
}

func copyDir(t *testing.T, dir string) string {
	to := t.TempDir()
	require.NoError(t, os.CopyFS(to, os.DirFS(dir)))
	return to
}

// mount mounts a small file system, and returns the function that unmounts it at its current path.
func mount(t *testing.T, dir string) (unmount func(dir string)) {
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Skipf("no file system can be mounted here: %v", err)
	}
	return func(dir string) { require.NoError(t, unix.Unmount(dir, 0)) }
}

var commands = map[string]func(path, wal string) error{
	"undo": func(path, wal string) error {
		_, err := Undo(path, wal, true, intact)
		return err
	},
	"finish": func(path, wal string) error {
		_, err := Finish(path, wal)
		return err
	},
}

func TestFilesUnderKvdsNamesAreObstaclesAndStay(t *testing.T) {
	for _, name := range []string{
		"backup/monday.db", "raft/" + etcdLog, "shards.tmp", "recovery.md", "LOCK", "adoption/snapshot.db", "adoption/notes", "adoption",
		"etcd-member", "etcd-member.finished/db", "WAL/log/file", "WAL/ballast",
	} {
		t.Run(name, func(t *testing.T) {
			m := newMember(t)
			require.NoError(t, os.Symlink(m.wal, filepath.Join(m.path, "WAL")))
			require.NoError(t, Check(m.path, m.wal))
			m.write(m.path, name)
			require.ErrorContains(t, Check(m.path, m.wal), "kvd needs that name")
			d, err := Open(m.path)
			require.NoError(t, err)
			require.ErrorContains(t, d.Fence(m.wal), "kvd needs that name")
			d.Close()
			require.NoError(t, commands["undo"](m.path, ""))
			require.FileExists(t, filepath.Join(m.path, name))
		})
	}
}

func TestFilesThatAppearAfterTheFenceStay(t *testing.T) {
	m := newMember(t)
	m.fence(&plan.Plan{Source: 1})
	m.write(m.path, "backup/monday.db")
	m.write(m.path, "adoption/notes")
	m.write(m.wal, "log/file")
	d, err := Open(m.path)
	require.NoError(t, err)
	_, err = d.Claim()
	require.ErrorContains(t, err, "kvd needs that name")
	d.Close()
	require.NoError(t, commands["undo"](m.path, ""))
	m.requireFiles(m.path, "member", "fixtures", "backup", "adoption")
	m.requireFiles(m.wal, etcdLog, "log")
}

func TestCommandsDeleteOnlyInTheirOwnWALDir(t *testing.T) {
	for name, run := range commands {
		t.Run(name, func(t *testing.T) {
			m, other := newMember(t).serve(), newMember(t).serve()
			copied := copyDir(t, m.path)
			require.ErrorContains(t, run(copied, ""), "copied or moved")
			require.ErrorContains(t, run(copied, m.wal), "copied or moved")
			require.ErrorContains(t, run(m.path, other.wal), "does not belong")
			require.ErrorContains(t, run(m.path, t.TempDir()), "does not belong")
			require.NoError(t, run(copied, copyDir(t, m.wal)))

			running, err := os.Open(m.wal)
			require.NoError(t, err)
			require.NoError(t, unix.Flock(int(running.Fd()), unix.LOCK_SH))
			require.ErrorContains(t, run(m.path, ""), "in use by another process")
			require.NoError(t, running.Close())
			for _, wal := range []string{m.wal, other.wal} {
				require.FileExists(t, filepath.Join(wal, etcdLog))
				require.FileExists(t, filepath.Join(wal, "log/tie"))
			}

			moved := filepath.Join(t.TempDir(), "moved")
			require.NoError(t, os.Rename(m.path, moved))
			require.ErrorContains(t, run(moved, ""), "copied or moved")
			require.NoError(t, run(moved, m.wal))
		})
	}
}

func TestFinishKeepsTheLogOfARunningEtcd(t *testing.T) {
	m := newMember(t).serve()
	lock, err := fileutil.TryLockFile(filepath.Join(m.wal, etcdLog), os.O_RDWR, 0)
	require.NoError(t, err)
	defer lock.Close()
	require.ErrorContains(t, commands["finish"](m.path, ""), "in use by another process")
	require.DirExists(t, filepath.Join(m.path, "etcd-member"))
}

func TestInterruptedUndoGivesUpTheFenceAndKeepsTheClaim(t *testing.T) {
	m := newMember(t).serve()
	before := m.fence(&plan.Plan{Source: 1})
	require.NoError(t, (&Dir{path: m.path}).giveUpFence())
	require.NoError(t, os.Remove(filepath.Join(m.path, "kvd.json")))
	after := m.fence(nil)
	require.NotEqual(t, before.Fence, after.Fence)
	require.Nil(t, after.Plan)
	m.requireUndone(false)
}

func TestCommandsWorkOnAFullDisk(t *testing.T) {
	for name, run := range commands {
		t.Run(name, func(t *testing.T) {
			m := newMember(t)
			defer mount(t, m.path)(m.path)
			m.write(m.path, "member/snap/db")
			m.serve()
			require.ErrorIs(t, os.WriteFile(filepath.Join(m.path, "filler"), make([]byte, 2<<20), 0o600), unix.ENOSPC)
			require.NoError(t, run(m.path, ""))
			require.False(t, Kept(m.path))
		})
	}
}

func TestMountPointIsAnObstacle(t *testing.T) {
	for _, name := range []string{"member", "member/snap"} {
		m := newMember(t)
		dir := filepath.Join(m.path, name)
		defer mount(t, dir)(dir)
		require.ErrorContains(t, Check(m.path, m.wal), "is a mount point")
	}
}

func TestUnwritableDirectoryIsAnObstacle(t *testing.T) {
	m := newMember(t)
	dirs := []string{m.path, m.wal, filepath.Join(m.path, "member")}
	require.NoError(t, os.Chmod(filepath.Dir(m.path), 0o755))
	for _, dir := range dirs {
		require.NoError(t, os.Chmod(dir, 0o555))
		defer os.Chmod(dir, 0o700)
	}
	checked := make(chan error)
	go func() {
		// Give up root on this thread, which ends with the goroutine. Other users get an error.
		runtime.LockOSThread()
		_, _, _ = unix.RawSyscall(unix.SYS_SETRESUID, 65534, 65534, 65534)
		checked <- Check(m.path, m.wal)
	}()
	err := <-checked
	for _, dir := range dirs {
		require.ErrorContains(t, err, dir+`" is not writable`)
	}
}

func TestFinishFollowsSymbolicLinks(t *testing.T) {
	for _, name := range []string{"member", "member/snap", "member/snap/db"} {
		t.Run(name, func(t *testing.T) {
			m := newMember(t)
			link, target := filepath.Join(m.path, name), filepath.Join(t.TempDir(), "target")
			relative, err := filepath.Rel(filepath.Dir(link), target)
			require.NoError(t, err)
			require.NoError(t, os.Rename(link, target))
			require.NoError(t, os.Symlink(relative, link))
			db, err := filepath.EvalSymlinks(filepath.Join(m.path, "member/snap/db"))
			require.NoError(t, err)
			m.serve()

			require.ErrorContains(t, commands["finish"](copyDir(t, m.path), copyDir(t, m.wal)), "symbolic link")
			require.FileExists(t, db)
			done, err := Finish(m.path, "")
			require.NoError(t, err)
			require.Empty(t, done.Left)
			require.NoFileExists(t, db)
			require.False(t, exists(filepath.Join(m.path, finishedName)))
		})
	}
}

func TestFinishEmptiesAMountPointAndKeepsOtherFiles(t *testing.T) {
	m := newMember(t).serve()
	snap := filepath.Join(m.path, finishedName, "snap")
	defer mount(t, filepath.Join(m.path, "etcd-member/snap"))(snap)
	m.write(m.path, "etcd-member/snap/db")
	m.write(m.path, "etcd-member/snap/db.tmp")
	m.write(m.path, "etcd-member/snap/notes")
	m.write(m.wal, "my-copy.wal")
	done, err := Finish(m.path, "")
	require.NoError(t, err)
	require.ElementsMatch(t, []string{snap, filepath.Join(snap, "notes")}, done.Left)
	m.requireFiles(snap, "notes")
	m.requireFiles(m.wal, "log", "ballast", "my-copy.wal")
	require.False(t, Kept(m.path))
}
