package multiraft

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	sm "github.com/lni/dragonboat/v4/statemachine"
	"github.com/lni/vfs"

	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// Dragonboat builds a snapshot in a directory with one of these extensions, and then renames
	// it.
	generatingExt = ".generating"
	receivingExt  = ".receiving"

	// fileRetryInterval is the pause between the retries of a file operation that keeps failing.
	fileRetryInterval = 100 * time.Millisecond
	// maxRewriteBytes limits the in-memory copy of a file that is kept to rewrite the file after a
	// failed sync. Except for received snapshots, Dragonboat's files hold only metadata and take a
	// few KiB.
	maxRewriteBytes = 1 << 20
)

// retryingFS is the file system for Dragonboat's own files: snapshot records, flag files and their
// directories. Dragonboat panics on almost any file error. So if an operation fails for lack of
// disk space or file descriptors, retryingFS waits and retries it. Other errors are returned
// unchanged.
//
// Operations on a snapshot that is being received are not retried, because the partial file may be
// what fills the disk. Instead, Dragonboat deletes the file, the transport rejects the stream
// (takeChunk), and the leader sends the snapshot again.
type retryingFS struct {
	vfs.FS
	host *Host
	// open is set once NewHost has succeeded. Until then no operation is retried, and any error
	// makes NewHost fail.
	open atomic.Bool
}

// within reports whether path is a directory with the given extension, or a file in one.
func within(ext, path string) bool {
	return filepath.Ext(path) == ext || filepath.Ext(filepath.Dir(path)) == ext
}

// retry calls op until it no longer fails for lack of disk space or file descriptors. It gives up
// if the host is closing, or if Config.AwaitSpace or Config.AwaitDescriptor returns false.
func (f *retryingFS) retry(path string, op func() error) error {
	for try := 0; ; try++ {
		err := op()
		var await func() bool
		switch {
		case err == nil || !f.open.Load():
			return err
		case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
			await = f.host.cfg.AwaitSpace
		case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE):
			await = f.host.cfg.AwaitDescriptor
		default:
			return err
		}
		if !await() || try > 0 && !f.pause() {
			return f.abandon(path, err)
		}
	}
}

// pause waits before the next retry. It returns false if the host is closing.
func (f *retryingFS) pause() bool { return timeutil.Sleep(f.host.ctx, fileRetryInterval) }

// abandon gives up on a file operation in a way that does not make Dragonboat panic. If the file
// belongs to a snapshot that is still being generated, Dragonboat is told to cancel the snapshot.
// For any other file the process exits, as it does if the Raft log cannot be written.
func (f *retryingFS) abandon(path string, err error) error {
	if within(generatingExt, path) {
		return fmt.Errorf("%w: %w", sm.ErrSnapshotStopped, err)
	}
	err = fmt.Errorf("multiraft: cannot update the raft snapshot files: %w", err)
	f.host.end(err)
	return err
}

func retryValue[T any](f *retryingFS, path string, op func(string) (T, error)) (v T, err error) {
	err = f.retry(path, func() (err error) {
		v, err = op(path)
		return err
	})
	return v, err
}

// Create implements vfs.FS.
func (f *retryingFS) Create(name string) (vfs.File, error) {
	if within(receivingExt, name) {
		return f.FS.Create(name)
	}
	file, err := retryValue(f, name, f.FS.Create)
	if err != nil {
		return nil, err
	}
	return &retryingFile{File: file, fs: f, name: name}, nil
}

// Open implements vfs.FS.
func (f *retryingFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return retryValue(f, name, func(name string) (vfs.File, error) { return f.FS.Open(name, opts...) })
}

// OpenDir implements vfs.FS.
func (f *retryingFS) OpenDir(name string) (vfs.File, error) {
	if within(receivingExt, name) {
		return f.FS.OpenDir(name)
	}
	dir, err := retryValue(f, name, f.FS.OpenDir)
	if err != nil {
		return nil, err
	}
	return &retryingFile{File: dir, fs: f, name: name}, nil
}

// List implements vfs.FS.
func (f *retryingFS) List(dir string) ([]string, error) { return retryValue(f, dir, f.FS.List) }

// MkdirAll implements vfs.FS.
func (f *retryingFS) MkdirAll(dir string, perm os.FileMode) error {
	if within(receivingExt, dir) {
		return f.FS.MkdirAll(dir, perm)
	}
	return f.retry(dir, func() error { return f.FS.MkdirAll(dir, perm) })
}

// Rename implements vfs.FS.
func (f *retryingFS) Rename(from, to string) error {
	return f.retry(from, func() error { return f.FS.Rename(from, to) })
}

// Remove implements vfs.FS. Copy-on-write file systems need space to delete a file.
func (f *retryingFS) Remove(name string) error {
	return f.retry(name, func() error { return f.FS.Remove(name) })
}

// RemoveAll implements vfs.FS. Dragonboat calls it to remove a canceled snapshot, and cannot handle
// a "snapshot canceled" error from that call. f.retry may return that error if its path is the
// directory of an unfinished snapshot. To avoid that, RemoveAll passes the parent directory to
// f.retry.
func (f *retryingFS) RemoveAll(name string) error {
	return f.retry(filepath.Dir(name), func() error { return f.FS.RemoveAll(name) })
}

// retryingFile is a newly created file, or an open directory, whose writes and syncs are retried by
// a retryingFS.
type retryingFile struct {
	vfs.File
	fs   *retryingFS
	name string
	// offset is where Write continues. Dragonboat does not seek in files that it writes.
	offset int64
	// contents is an in-memory copy of the file, which Sync writes again after a failure. The copy
	// is incomplete if tooLarge is set.
	contents []byte
	tooLarge bool
}

func (f *retryingFile) Write(b []byte) (int, error) {
	n, err := f.WriteAt(b, f.offset)
	f.offset += int64(n)
	return n, err
}

func (f *retryingFile) WriteAt(b []byte, offset int64) (n int, err error) {
	end := offset + int64(len(b))
	if f.tooLarge = f.tooLarge || end > maxRewriteBytes; !f.tooLarge {
		f.contents = append(f.contents, make([]byte, max(0, end-int64(len(f.contents))))...)
		copy(f.contents[offset:], b)
	}
	err = f.fs.retry(f.name, func() (err error) {
		n, err = f.File.WriteAt(b, offset)
		return err
	})
	return n, err
}

// Sync writes the whole file again before each retry. After a failed sync the kernel may have
// dropped the data, and a second sync alone would report success without storing it.
func (f *retryingFile) Sync() error {
	if f.tooLarge {
		if err := f.File.Sync(); err != nil {
			return f.fs.abandon(f.name, err)
		}
		return nil
	}
	retried := false
	return f.fs.retry(f.name, func() error {
		if retried && len(f.contents) > 0 {
			if _, err := f.File.WriteAt(f.contents, 0); err != nil {
				return err
			}
		}
		retried = true
		return f.File.Sync()
	})
}
