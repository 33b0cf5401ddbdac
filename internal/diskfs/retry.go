package diskfs

import (
	"errors"
	"io"
	"os"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

// Relief holds the callbacks for resource shortages. Each may be nil.
type Relief struct {
	// Full is called when a write finds the disk full, and returns when the write may be retried.
	// urgent means that the write must not fail, so Full waits for free space.
	Full func(urgent bool)
	// Crowded is called when a file could not be opened because the process, or the machine, is out
	// of file descriptors. It returns false if the open should not be retried.
	Crowded func() bool
	// Free returns the free bytes that are available for optional writes.
	Free func() int64
}

// NewRetrying wraps fs so that it calls r when disk space or file descriptors run out. An exhausted
// disk quota counts as a full disk. A nil fs means the operating system's file system.
//
// A store that cannot write its log or its manifest has to terminate the process. Such a write
// therefore blocks here while a callback frees up resources, and is then retried. To the store, a
// full disk looks like a slow disk. Compaction can be postponed, so it gets the real error after
// one attempt to free space, and releases what it had written.
//
// The wrapper must never hide any other error, and never retry a failed sync.
func NewRetrying(fs vfs.FS, r Relief) vfs.FS {
	if fs == nil {
		fs = vfs.Default
	}
	if r.Crowded != nil {
		fs = &retryOpenFS{FS: fs, relief: r.Crowded}
	}
	if r.Full == nil {
		return fs
	}
	fs = &quotaFS{FS: fs}
	urgent := func() { r.Full(true) }
	return &fullFS{
		// OnDiskFull retries a write only once. Apply it twice, because another program may take
		// the freed space before the first retry.
		FS:    vfs.OnDiskFull(vfs.OnDiskFull(fs, urgent), urgent),
		later: vfs.OnDiskFull(fs, func() { r.Full(false) }),
		plain: fs,
		free:  r.Free,
		wait:  urgent,
	}
}

// SplitAtDir returns a file system that uses the argument inside for paths in dir, and the argument
// outside for all other paths. This is needed because a store's log may be on another disk with its
// own free space.
func SplitAtDir(dir string, inside, outside vfs.FS) vfs.FS {
	return &splitFS{FS: outside, inside: inside, dir: dir}
}

// splitFS routes each write to one of two file systems by its path. Reads are the same on both.
type splitFS struct {
	vfs.FS
	inside vfs.FS
	dir    string
}

func (s *splitFS) at(name string) vfs.FS {
	if rest, ok := strings.CutPrefix(name, s.dir); ok && (rest == "" || rest[0] == os.PathSeparator) {
		return s.inside
	}
	return s.FS
}

// Create implements vfs.FS.
func (s *splitFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return s.at(name).Create(name, category)
}

// ReuseForWrite implements vfs.FS.
func (s *splitFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return s.at(to).ReuseForWrite(from, to, category)
}

// OpenReadWrite implements vfs.FS.
func (s *splitFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return s.at(name).OpenReadWrite(name, category, opts...)
}

// OpenDir implements vfs.FS.
func (s *splitFS) OpenDir(name string) (vfs.File, error) { return s.at(name).OpenDir(name) }

// MkdirAll implements vfs.FS.
func (s *splitFS) MkdirAll(dir string, perm os.FileMode) error { return s.at(dir).MkdirAll(dir, perm) }

// Remove implements vfs.FS.
func (s *splitFS) Remove(name string) error { return s.at(name).Remove(name) }

// Rename implements vfs.FS.
func (s *splitFS) Rename(from, to string) error { return s.at(to).Rename(from, to) }

// fullFS handles a full disk. Compactions may fail and run again later; all other writes wait for
// free space. Deletions do not wait for those writes.
type fullFS struct {
	vfs.FS
	// later is for the writes that may fail, and plain never waits.
	later, plain vfs.FS
	free         func() int64
	// wait blocks until the disk has free space again.
	wait func()
}

// Remove implements vfs.FS. vfs.OnDiskFull would block it while any write waits for space, although
// it may free that space. It waits only if the file system needs space for the deletion itself.
func (f *fullFS) Remove(name string) error {
	if err := f.plain.Remove(name); !errors.Is(err, syscall.ENOSPC) {
		return err
	}
	return f.FS.Remove(name)
}

// RemoveAll implements vfs.FS, like Remove.
func (f *fullFS) RemoveAll(name string) error {
	if err := f.plain.RemoveAll(name); !errors.Is(err, syscall.ENOSPC) {
		return err
	}
	return f.FS.RemoveAll(name)
}

// OpenReadWrite implements vfs.FS. It retries on a full disk, because the call may create the file
// and vfs.OnDiskFull does not retry it.
func (f *fullFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	const retries = 2 // as many as other writes get
	for try := 0; ; try++ {
		file, err := f.FS.OpenReadWrite(name, category, opts...)
		if try == retries || !errors.Is(err, syscall.ENOSPC) {
			return file, err
		}
		f.wait()
	}
}

// Create implements vfs.FS.
func (f *fullFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	switch category { // as pebble names them
	case "pebble-compaction", "pebble-blob-file-rewrite":
		return f.later.Create(name, category)
	}
	return f.frugal(f.FS.Create(name, category))
}

// ReuseForWrite implements vfs.FS.
func (f *fullFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.frugal(f.FS.ReuseForWrite(from, to, category))
}

func (f *fullFS) frugal(file vfs.File, err error) (vfs.File, error) {
	if err != nil || f.free == nil {
		return file, err
	}
	return &frugalFile{File: file, free: f.free}, nil
}

// frugalFile skips preallocation when disk space is short. Preallocating a log speeds up syncs, but
// could take the space that other writes need.
type frugalFile struct {
	vfs.File
	free func() int64
}

// minFreeRatio is the minimum ratio of free disk space to the size of a preallocation.
const minFreeRatio = 4

// Preallocate implements vfs.File.
func (f *frugalFile) Preallocate(offset, length int64) error {
	if f.free() < minFreeRatio*length {
		return nil
	}
	return f.File.Preallocate(offset, length)
}

// retryOpenFS retries opens that fail because no file descriptor is available.
type retryOpenFS struct {
	vfs.FS
	relief func() bool
}

func retryOpen[T any](c *retryOpenFS, open func() (T, error)) (T, error) {
	for {
		f, err := open()
		if err == nil || !isCrowded(err) || !c.relief() {
			return f, err
		}
	}
}

func isCrowded(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

// Create implements vfs.FS.
func (c *retryOpenFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return retryOpen(c, func() (vfs.File, error) { return c.FS.Create(name, category) })
}

// Open implements vfs.FS.
func (c *retryOpenFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return retryOpen(c, func() (vfs.File, error) { return c.FS.Open(name, opts...) })
}

// OpenReadWrite implements vfs.FS.
func (c *retryOpenFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return retryOpen(c, func() (vfs.File, error) { return c.FS.OpenReadWrite(name, category, opts...) })
}

// OpenDir implements vfs.FS.
func (c *retryOpenFS) OpenDir(name string) (vfs.File, error) {
	return retryOpen(c, func() (vfs.File, error) { return c.FS.OpenDir(name) })
}

// ReuseForWrite implements vfs.FS. It retries if no file descriptor is available. The failed
// attempt has already renamed the file, so a retry must open the file under its new name.
func (c *retryOpenFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := c.FS.ReuseForWrite(from, to, category)
	if err == nil || !isCrowded(err) || !c.relief() {
		return f, err
	}
	return c.OpenReadWrite(to, category)
}

// Lock implements vfs.FS.
func (c *retryOpenFS) Lock(name string) (io.Closer, error) {
	return retryOpen(c, func() (io.Closer, error) { return c.FS.Lock(name) })
}

// List implements vfs.FS.
func (c *retryOpenFS) List(dir string) ([]string, error) {
	return retryOpen(c, func() ([]string, error) { return c.FS.List(dir) })
}

// quotaFS converts the error of an exhausted disk quota (EDQUOT) to that of a full disk (ENOSPC),
// which is the only out-of-space error that Pebble handles.
type quotaFS struct{ vfs.FS }

// quotaError is a disk quota error that matches both ENOSPC and the original error.
type quotaError struct{ error }

func (quotaError) Unwrap() error { return syscall.ENOSPC }

func (f quotaError) Is(target error) bool { return errors.Is(f.error, target) }

// Unwrap implements vfs.FS.
func (q *quotaFS) Unwrap() vfs.FS { return q.FS }

// Remove implements vfs.FS.
func (q *quotaFS) Remove(name string) error { return quotaAsDiskFull(q.FS.Remove(name)) }

func quotaAsDiskFull(err error) error {
	if errors.Is(err, syscall.EDQUOT) {
		return quotaError{err}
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

const (
	// minInodes is the number of free inodes below which a disk counts as out of inodes. That many
	// inodes are enough for a flush or a new store. The margin also keeps the result from flapping
	// when the member frees a few inodes by deleting its own files.
	minInodes = 16
	// minBlocks is the number of free blocks below which a disk counts as full rather than out of
	// inodes. The distinction is needed because some file systems derive their free inodes from
	// their free blocks, so a full disk also reports no free inodes.
	minBlocks = 256
)

// OutOfInodes reports whether the disk of a directory has free space but almost no free inodes.
func OutOfInodes(dir string) bool {
	var st unix.Statfs_t
	return unix.Statfs(dir, &st) == nil && st.Files > 0 && st.Ffree < minInodes && st.Bavail >= minBlocks
}
