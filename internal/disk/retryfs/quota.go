package retryfs

import (
	"errors"
	"os"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// quotaFS converts the error of an exhausted disk quota (EDQUOT) to that of a full disk (ENOSPC),
// which is the only out-of-space error that Pebble handles.
type quotaFS struct{ vfs.FS }

// full is a disk quota error that matches both ENOSPC and the original error.
type full struct{ error }

func (full) Unwrap() error { return syscall.ENOSPC }

func (f full) Is(target error) bool { return errors.Is(f.error, target) }

// Unwrap implements vfs.FS.
func (q *quotaFS) Unwrap() vfs.FS { return q.FS }

// Remove implements vfs.FS.
func (q *quotaFS) Remove(name string) error { return quotaAsDiskFull(q.FS.Remove(name)) }

func quotaAsDiskFull(err error) error {
	if errors.Is(err, syscall.EDQUOT) {
		return full{err}
	}
	return err
}

func quotaBound(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return f, quotaAsDiskFull(err)
	}
	return quotaFile{f}, nil
}

// Create implements vfs.FS.
func (q *quotaFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return quotaBound(q.FS.Create(name, category))
}

// ReuseForWrite implements vfs.FS.
func (q *quotaFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return quotaBound(q.FS.ReuseForWrite(from, to, category))
}

// OpenReadWrite implements vfs.FS.
func (q *quotaFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return quotaBound(q.FS.OpenReadWrite(name, category, opts...))
}

// OpenDir implements vfs.FS.
func (q *quotaFS) OpenDir(name string) (vfs.File, error) { return quotaBound(q.FS.OpenDir(name)) }

// MkdirAll implements vfs.FS.
func (q *quotaFS) MkdirAll(dir string, perm os.FileMode) error {
	return quotaAsDiskFull(q.FS.MkdirAll(dir, perm))
}

// Link implements vfs.FS.
func (q *quotaFS) Link(from, to string) error { return quotaAsDiskFull(q.FS.Link(from, to)) }

// Rename implements vfs.FS.
func (q *quotaFS) Rename(from, to string) error { return quotaAsDiskFull(q.FS.Rename(from, to)) }

// RemoveAll implements vfs.FS.
func (q *quotaFS) RemoveAll(name string) error { return quotaAsDiskFull(q.FS.RemoveAll(name)) }

type quotaFile struct{ vfs.File }

// Write implements io.Writer.
func (f quotaFile) Write(b []byte) (int, error) {
	n, err := f.File.Write(b)
	return n, quotaAsDiskFull(err)
}

// WriteAt implements io.WriterAt.
func (f quotaFile) WriteAt(b []byte, at int64) (int, error) {
	n, err := f.File.WriteAt(b, at)
	return n, quotaAsDiskFull(err)
}

// Sync, SyncData and SyncTo implement vfs.File.
func (f quotaFile) Sync() error     { return quotaAsDiskFull(f.File.Sync()) }
func (f quotaFile) SyncData() error { return quotaAsDiskFull(f.File.SyncData()) }

func (f quotaFile) SyncTo(length int64) (fullSync bool, err error) {
	fullSync, err = f.File.SyncTo(length)
	return fullSync, quotaAsDiskFull(err)
}
