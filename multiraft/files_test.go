package multiraft

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/lni/vfs"
	"github.com/stretchr/testify/require"
)

// faultyFS fails the operations for which fault returns an error.
type faultyFS struct {
	vfs.FS
	fault func(op, path string) error
}

func (f *faultyFS) do(op, path string, call func() error) error {
	if err := f.fault(op, path); err != nil {
		return &fs.PathError{Op: op, Path: path, Err: err}
	}
	return call()
}

func (f *faultyFS) open(op, path string, open func(string) (vfs.File, error)) (file vfs.File, err error) {
	if err := f.do(op, path, func() error { file, err = open(path); return err }); err != nil {
		return nil, err
	}
	return &faultyFile{File: file, fs: f, path: path}, nil
}

func (f *faultyFS) Create(name string) (vfs.File, error)  { return f.open("create", name, f.FS.Create) }
func (f *faultyFS) OpenDir(name string) (vfs.File, error) { return f.open("open", name, f.FS.OpenDir) }

func (f *faultyFS) MkdirAll(dir string, perm os.FileMode) error {
	return f.do("mkdir", dir, func() error { return f.FS.MkdirAll(dir, perm) })
}

func (f *faultyFS) Rename(from, to string) error {
	return f.do("rename", from, func() error { return f.FS.Rename(from, to) })
}

func (f *faultyFS) Remove(name string) error {
	return f.do("remove", name, func() error { return f.FS.Remove(name) })
}

func (f *faultyFS) RemoveAll(name string) error {
	return f.do("remove-all", name, func() error { return f.FS.RemoveAll(name) })
}

type faultyFile struct {
	vfs.File
	fs   *faultyFS
	path string
}

func (f *faultyFile) Write(b []byte) (n int, err error) {
	err = f.fs.do("write", f.path, func() error { n, err = f.File.Write(b); return err })
	return n, err
}

func (f *faultyFile) WriteAt(b []byte, offset int64) (n int, err error) {
	err = f.fs.do("write", f.path, func() error { n, err = f.File.WriteAt(b, offset); return err })
	return n, err
}

// Sync loses the file's data when it fails, as Linux may.
func (f *faultyFile) Sync() error {
	err := f.fs.do("sync", f.path, f.File.Sync)
	if info, statErr := f.Stat(); err != nil && statErr == nil && !info.IsDir() {
		return errors.Join(err, os.Truncate(f.path, 0))
	}
	return err
}

// Each operation on Dragonboat's files fails on its first attempt. The replica must still start,
// take snapshots, receive one, restart from it and be removed.
func TestOperationsOnSnapshotFilesAreRetriedWhenDiskIsFull(t *testing.T) {
	type operation struct{ op, path string }
	var mu sync.Mutex
	var armed atomic.Bool
	var waits atomic.Int64
	failed, kinds, rejected := map[operation]bool{}, map[string]bool{}, false
	fault := func(op, path string) error {
		mu.Lock()
		defer mu.Unlock()
		key := operation{op, path}
		switch {
		case !armed.Load():
			return nil
		case within(receivingExt, path) && op != "rename":
			// Fail only one write of a received snapshot, because any such failure rejects the
			// whole stream.
			if rejected || op != "write" {
				return nil
			}
			rejected = true
			return syscall.ENOSPC
		case failed[key]:
			return nil
		}
		failed[key], kinds[op] = true, true
		switch op {
		case "open":
			return syscall.EMFILE
		case "mkdir":
			return syscall.EDQUOT
		}
		return syscall.ENOSPC
	}
	c := newTestCluster(t, 2, func(cfg *Config) {
		if cfg.MemberID == 2 {
			cfg.files = &faultyFS{FS: vfs.Default, fault: fault}
			cfg.AwaitSpace = func() bool { waits.Add(1); return true }
		}
	})
	leader, learner := c.nodes[0], c.nodes[1]
	c.group(1, 1)
	want := []string{"first"}
	c.propose(1, "first")
	require.NoError(t, leader.host.AddNonVoting(c.ctx(), 1, 2, 2, leader.changeID(1)))
	require.NoError(t, leader.host.RequestSnapshot(c.ctx(), 1, true, 0))
	eventually(t, "the leader has compacted its log", func() bool { return leader.host.checkNoGap(1, 1, 0) != nil })

	armed.Store(true)
	learner.run(ReplicaConfig{Shard: 1, Join: true, NonVoting: true})
	c.converged(1, want, learner)
	for i := range 2 {
		want = append(want, fmt.Sprint(i))
		c.propose(1, fmt.Sprint(i))
		c.converged(1, want, learner)
		eventually(t, "the learner took a snapshot", func() bool { return learner.host.RequestSnapshot(c.ctx(), 1, true, 0) == nil })
	}
	learner.stop()
	armed.Store(false)
	learner.start()
	armed.Store(true)
	learner.run(ReplicaConfig{Shard: 1})
	c.propose(1, "last")
	c.converged(1, append(want, "last"), learner)
	require.NoError(t, learner.host.StopReplica(c.ctx(), 1, 2))
	require.NoError(t, learner.host.RemoveReplicaData(c.ctx(), 1, 2))

	mu.Lock()
	defer mu.Unlock()
	require.True(t, rejected, "a received snapshot found the disk full")
	require.Positive(t, waits.Load())
	for _, op := range []string{"create", "open", "write", "sync", "mkdir", "rename", "remove", "remove-all"} {
		require.True(t, kinds[op], "no %s failed", op)
	}
}

func TestCloseCancelsASnapshotThatWaitsForSpace(t *testing.T) {
	for _, failing := range []string{"mkdir", "create", "write", "sync", "rename"} {
		t.Run(failing, func(t *testing.T) {
			var full, waiting atomic.Bool
			full.Store(true)
			c := newTestCluster(t, 1, func(cfg *Config) {
				cfg.AwaitSpace = func() bool { waiting.Store(true); return true }
				cfg.files = &faultyFS{FS: vfs.Default, fault: func(op, path string) error {
					if full.Load() && op == failing && within(generatingExt, path) {
						return syscall.ENOSPC
					}
					return nil
				}}
			})
			n := c.nodes[0]
			n.run(ReplicaConfig{Shard: 1, Initial: map[uint64]uint64{1: 1}, QuickFirstElection: true})
			c.propose(1, "first")
			host, ctx, done := n.host, c.ctx(), make(chan error, 1)
			go func() { done <- host.RequestSnapshot(ctx, 1, false, 0) }()
			eventually(t, "the snapshot waits", waiting.Load)
			n.stop()
			require.ErrorIs(t, <-done, ErrStopped)

			full.Store(false)
			n.start()
			n.run(ReplicaConfig{Shard: 1})
			c.converged(1, []string{"first"}, n)
		})
	}
}

func TestPermanentlyFullDiskFailsStartupOrExitsRunningProcess(t *testing.T) {
	var cause, fatal error
	h := &Host{cfg: Config{AwaitSpace: func() bool { return false }}, end: func(err error) { fatal = err }}
	files := &retryingFS{FS: &faultyFS{FS: vfs.Default, fault: func(string, string) error { return cause }}, host: h}
	create := func(err error) error {
		cause = err
		_, err = files.Create(filepath.Join(t.TempDir(), "snapshot.shrunk"))
		return err
	}
	require.ErrorIs(t, create(syscall.ENOSPC), syscall.ENOSPC, "NewHost does not wait")
	files.open.Store(true)
	require.ErrorIs(t, create(syscall.EIO), syscall.EIO)
	require.NoError(t, fatal)
	require.ErrorIs(t, create(syscall.ENOSPC), syscall.ENOSPC)
	require.ErrorIs(t, fatal, syscall.ENOSPC, "the process exits before Dragonboat can panic")
}
