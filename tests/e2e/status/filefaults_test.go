package status

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// eachPath calls accident for each path that matches the pattern, and requires at least one match.
func eachPath(t *testing.T, pattern string, accident func(string) error) {
	t.Helper()
	paths, err := filepath.Glob(pattern)
	require.NoError(t, err)
	require.NotEmpty(t, paths, pattern)
	for _, path := range paths {
		require.NoError(t, accident(path))
	}
}

// discard returns a function that moves a path out of the data directory, to simulate its deletion.
// A recursive deletion could fail if the member created a file at the same time, but a rename
// cannot.
func discard(m *cluster.Member) func(string) error {
	return func(path string) error {
		return os.Rename(path, filepath.Join(m.Dir, "discarded-"+filepath.Base(path)))
	}
}

func (p *fixture) acceptsWrites(t *testing.T, m *cluster.Member) {
	t.Helper()
	testcluster.Eventually(t, func(ctx context.Context) error {
		_, err := m.Kvctl(ctx, p.kvctl, "put", "k", "v")
		return err
	})
}

// TestMemberExitsWhenItsFilesAreRemovedWhileRunning deletes, truncates or moves a running member's
// files. The member must exit, and must restart with all its writes.
func TestMemberExitsWhenItsFilesAreRemovedWhileRunning(t *testing.T) {
	t.Parallel()
	wal := filepath.Join(t.TempDir(), "wal")
	p := start(t, cluster.Options{Members: 1, Args: []string{"--wal-dir=" + wal}})
	m := p.Members[0]
	move := func(path string) error { return os.Rename(path, path+".1") }
	for i, x := range []struct {
		pattern  string
		accident func(string) error
		moveBack bool
	}{
		{wal + "/log/*.log", os.Remove, false},
		{wal + "/log/*.log", func(path string) error { return os.Truncate(path, 0) }, false},
		{wal, move, true},
		{m.DataDir + "/kvd.json", move, true},
		{m.DataDir, move, true},
	} {
		value, before := fmt.Sprint("value-", i), len(m.Log())
		p.do(t, "put", "k", value)
		eachPath(t, x.pattern, x.accident)
		select {
		case <-m.Process().Exited():
		case <-testcluster.Context(t).Done():
			t.Fatalf("the member keeps running without %s", x.pattern)
		}
		require.EqualError(t, m.Process().Err(), "exit status 1", m.LogTail(4<<10))
		require.Contains(t, m.Log()[before:], "while the member was running")
		if x.moveBack {
			require.NoError(t, os.Rename(x.pattern+".1", x.pattern))
		}
		require.NoError(t, p.StartAll(testcluster.Context(t)))
		got, _ := p.run(t, p.Members, "get", "k")
		require.Contains(t, got, value)
	}
}

func TestRunningMemberRebuildsShardsAndTenantsWhoseFilesWereDeleted(t *testing.T) {
	t.Parallel()
	p := start(t, cluster.Options{Members: 3, TenantPorts: 1})
	m := p.Members[0]
	p.do(t, "tenant", "create", "a")
	p.do(t, "--tenant", "a", "put", "k", "v")
	p.do(t, "put", "k", "v")
	for _, pattern := range []string{"shards/*-*", "tenants/*"} {
		p.do(t, "member", "safe-to-stop", "--wait", p.Members[1].Name)
		pattern = filepath.Join(m.DataDir, pattern)
		eachPath(t, pattern, discard(m))
		testcluster.Eventually(t, func(context.Context) error {
			if rebuilt, _ := filepath.Glob(pattern); len(rebuilt) == 0 {
				return errors.New("nothing matches " + pattern)
			}
			return nil
		})
		p.waitHealthy(t)
	}
	require.True(t, m.Running())
}

func TestSingleMemberRejectsWritesAfterItsStoreIsDeleted(t *testing.T) {
	t.Parallel()
	p := start(t, cluster.Options{Members: 1})
	m := p.Members[0]
	p.do(t, "put", "k", "v")
	eachPath(t, m.DataDir+"/shards/*-*", discard(m))
	p.waitForStatus(t, 1, "lost data")
	out, code := p.run(t, p.Members, "put", "k", "v")
	require.NotZero(t, code, out)
	require.Error(t, m.Health(testcluster.Context(t)))
}

func TestStatusReportsDiskWithoutFreeInodes(t *testing.T) {
	t.Parallel()
	disk, filler := t.TempDir(), "filler"
	if err := unix.Mount("tmpfs", disk, "tmpfs", 0, "size=256m,nr_inodes=500"); err != nil {
		t.Skipf("no file system can be mounted here: %v", err)
	}
	t.Cleanup(func() { assert.NoError(t, unix.Unmount(disk, 0)) })
	p := &fixture{Cluster: testcluster.New(t, cluster.Options{Members: 3}), kvctl: testcluster.Kvctl.Path(t)}
	m, other := p.Members[0], p.Members[1]
	m.SetArgs("--data-dir=" + filepath.Join(disk, "data"))
	require.NoError(t, p.StartAll(testcluster.Context(t)))
	p.waitHealthy(t)
	err := os.Mkdir(filepath.Join(disk, filler), 0o700)
	for i := 0; err == nil; i++ {
		err = os.WriteFile(filepath.Join(disk, filler, fmt.Sprint(i)), nil, 0o600)
	}
	require.ErrorIs(t, err, unix.ENOSPC)
	p.waitForStatus(t, 1, "the disk of "+m.Name+" has no free inodes", "df -i")
	p.acceptsWrites(t, other)
	out, code := p.run(t, p.Members, "member", "safe-to-stop", other.Name)
	require.Equal(t, 1, code, out)
	require.NotContains(t, m.Log(), "raised the alarm")

	require.NoError(t, p.Members[2].Kill())
	p.waitForStatus(t, 1, "alarm NOSPACE of "+m.Name, "(no free inodes)")
	require.NoError(t, os.RemoveAll(filepath.Join(disk, filler)))
	p.acceptsWrites(t, other)
}

func TestBlockedLogOutputDoesNotBlockShutdownOrWrites(t *testing.T) {
	t.Parallel()
	pipe := filepath.Join(t.TempDir(), "pipe")
	require.NoError(t, unix.Mkfifo(pipe, 0o600))
	fd, err := unix.Open(pipe, unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	require.NoError(t, err)
	defer unix.Close(fd)
	for err == nil {
		_, err = unix.Write(fd, make([]byte, 4096))
	}
	require.ErrorIs(t, err, unix.EAGAIN)
	p := start(t, cluster.Options{Members: 3, Args: []string{"--log-outputs=stderr," + pipe}})
	m := p.Members[0]
	require.NoError(t, m.Stop(testcluster.Context(t)))
	require.NoError(t, m.Process().Err())
	require.NoError(t, m.Restart(testcluster.Context(t)))
	p.acceptsWrites(t, m)
}
