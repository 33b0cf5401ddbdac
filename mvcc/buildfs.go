package mvcc

import (
	"errors"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sync/errgroup"
)

// buildFS is a file system that defers all syncs in a directory under construction until the
// directory is complete. This is safe because incomplete directories are never read after a crash.
// Pebble issues about a dozen sequential syncs to create, open, write, close and reopen a
// checkpoint. Issued together at the end, they cost little more than one file system journal
// commit.
//
// The directory has a temporary name on disk, but callers access it by its final name. A store that
// was opened in it therefore stays open across the rename.
type buildFS struct {
	vfs.FS
	// valuesCorrupt is called when a blob file is found to be corrupt.
	valuesCorrupt func(name string, err error)
	// count is len(builds). It can be read without the lock.
	count atomic.Int64
	// mu is read-locked by each operation that takes a file name, so that no directory is renamed
	// during the operation.
	mu sync.RWMutex
	// builds holds the directories under construction, keyed by final name.
	builds map[string]*build
}

// build is a directory that is being built.
type build struct {
	// partial is the directory's temporary name.
	partial string
	// lazy is true while syncs are deferred.
	lazy atomic.Bool
	mu   sync.Mutex
	// paths holds the files and directories that [buildFS.complete] must sync.
	paths map[string]struct{}
}

func newBuildFS(fs vfs.FS) *buildFS {
	return &buildFS{FS: fs, builds: map[string]*build{}}
}

// begin creates an empty directory whose syncs are deferred until [buildFS.complete] is called. The
// caller must call [buildFS.end], even if begin fails.
func (b *buildFS) begin(dir string) error {
	in := &build{partial: dir + partialSuffix, paths: map[string]struct{}{}}
	in.paths[in.partial] = struct{}{}
	in.lazy.Store(true)
	b.mu.Lock()
	b.builds[dir] = in
	b.mu.Unlock()
	b.count.Add(1)
	if err := b.FS.RemoveAll(in.partial); err != nil {
		return diskError("remove what was not completed", err)
	}
	return diskError("make directory", b.FS.MkdirAll(in.partial, 0o700))
}

// end removes the directory if it was not completed.
func (b *buildFS) end(dir string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if in := b.builds[dir]; in != nil {
		delete(b.builds, dir)
		b.count.Add(-1)
		// If the removal fails, the next call of begin for this directory removes the leftover
		// files.
		_ = b.FS.RemoveAll(in.partial)
	}
}

// maxSyncs limits the number of concurrent syncs.
const maxSyncs = 16

// complete syncs everything that was written to a directory, and renames it to its final name. Its
// files may still be open. Their later syncs are no longer deferred.
func (b *buildFS) complete(dir string) error {
	b.mu.RLock()
	in := b.builds[dir]
	b.mu.RUnlock()
	// Stop deferring syncs before listing the paths, so that no concurrent write misses its sync.
	in.lazy.Store(false)
	in.mu.Lock()
	paths := slices.Collect(maps.Keys(in.paths))
	in.mu.Unlock()
	var g errgroup.Group
	g.SetLimit(maxSyncs)
	for _, path := range paths {
		g.Go(func() error {
			f, err := b.FS.Open(path)
			if errors.Is(err, os.ErrNotExist) && !in.has(path) {
				return nil // the file was removed after the paths were listed
			}
			if err != nil {
				return err
			}
			return errors.Join(f.Sync(), f.Close())
		})
	}
	if err := g.Wait(); err != nil {
		return diskError("sync "+dir, err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := b.FS.Rename(in.partial, dir); err != nil {
		return diskError("rename store", err)
	}
	delete(b.builds, dir)
	b.count.Add(-1)
	return nil
}

// find returns a path's actual location on disk, and the build that contains it, or nil. The caller
// holds mu.
func (b *buildFS) find(path string) (string, *build) {
	if b.count.Load() == 0 {
		return path, nil
	}
	for dir := path; ; {
		if in := b.builds[dir]; in != nil {
			return in.partial + path[len(dir):], in
		}
		parent := b.PathDir(dir)
		if len(parent) >= len(dir) {
			return path, nil
		}
		dir = parent
	}
}

// wrote records that path and its parent directory must be synced.
func (in *build) wrote(b *buildFS, path string) {
	if in == nil {
		return
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.paths[path] = struct{}{}
	if path != in.partial {
		in.paths[b.PathDir(path)] = struct{}{}
	}
}

// gone records that path was removed or renamed, and needs no sync.
func (in *build) gone(path string) {
	if in == nil {
		return
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	delete(in.paths, path)
}

func (in *build) has(path string) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	_, ok := in.paths[path]
	return ok
}

func (in *build) opened(b *buildFS, path string, f vfs.File, err error) (vfs.File, error) {
	if err != nil || in == nil {
		return f, err
	}
	in.wrote(b, path)
	return lazyFile{f, in}, nil
}

// Create implements vfs.FS.
func (b *buildFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	name, in := b.find(name)
	f, err := b.FS.Create(name, category)
	if category == logCategory {
		f, err = closedLog(f, err)
	}
	return in.opened(b, name, f, err)
}

// Open implements vfs.FS.
func (b *buildFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	path, _ := b.find(name)
	f, err := b.FS.Open(path, opts...)
	switch {
	case strings.HasSuffix(name, valuesSuffix):
		return openValues(name, f, err, b.valuesCorrupt)
	case err == nil && strings.HasSuffix(name, tableSuffix):
		f = tableFile{f}
	}
	return f, err
}

// OpenReadWrite implements vfs.FS.
func (b *buildFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	name, in := b.find(name)
	f, err := b.FS.OpenReadWrite(name, category, opts...)
	return in.opened(b, name, f, err)
}

// ReuseForWrite implements vfs.FS.
func (b *buildFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	from, left := b.find(from)
	to, in := b.find(to)
	f, err := b.FS.ReuseForWrite(from, to, category)
	if err == nil {
		left.gone(from)
	}
	return in.opened(b, to, f, err)
}

func (b *buildFS) openDir(name string) (vfs.File, error) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	name, in := b.find(name)
	f, err := b.FS.OpenDir(name)
	return in.opened(b, name, f, err)
}

// Link implements vfs.FS. The file is already durable, so only the new directory entry needs a
// sync.
func (b *buildFS) Link(from, to string) error {
	b.mu.RLock()
	defer b.mu.RUnlock()
	from, _ = b.find(from)
	to, in := b.find(to)
	err := b.FS.Link(from, to)
	if err == nil {
		in.wrote(b, b.PathDir(to))
	}
	return err
}

// Rename implements vfs.FS.
func (b *buildFS) Rename(from, to string) error {
	b.mu.RLock()
	defer b.mu.RUnlock()
	from, left := b.find(from)
	to, in := b.find(to)
	err := b.FS.Rename(from, to)
	if err == nil {
		left.gone(from)
		in.wrote(b, to)
	}
	return err
}

// Remove implements vfs.FS.
func (b *buildFS) Remove(name string) error {
	b.mu.RLock()
	defer b.mu.RUnlock()
	name, in := b.find(name)
	// Take the path off the list of files to sync before removing it, so that a concurrent call of
	// [buildFS.complete] does not fail on a missing file.
	in.gone(name)
	return b.FS.Remove(name)
}

// RemoveAll implements vfs.FS.
func (b *buildFS) RemoveAll(name string) error {
	b.mu.RLock()
	defer b.mu.RUnlock()
	name, _ = b.find(name)
	return b.FS.RemoveAll(name)
}

// MkdirAll implements vfs.FS.
func (b *buildFS) MkdirAll(dir string, perm os.FileMode) error {
	b.mu.RLock()
	defer b.mu.RUnlock()
	dir, in := b.find(dir)
	err := b.FS.MkdirAll(dir, perm)
	if err == nil {
		in.wrote(b, dir)
	}
	return err
}

// Lock implements vfs.FS.
func (b *buildFS) Lock(name string) (io.Closer, error) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	name, _ = b.find(name)
	return b.FS.Lock(name)
}

// List implements vfs.FS.
func (b *buildFS) List(dir string) ([]string, error) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	dir, _ = b.find(dir)
	return b.FS.List(dir)
}

// Stat implements vfs.FS.
func (b *buildFS) Stat(name string) (vfs.FileInfo, error) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	name, _ = b.find(name)
	return b.FS.Stat(name)
}

// GetDiskUsage implements vfs.FS.
func (b *buildFS) GetDiskUsage(path string) (vfs.DiskUsage, error) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	path, _ = b.find(path)
	return b.FS.GetDiskUsage(path)
}

// lazyFile is a file or directory that is not synced while it is being built.
type lazyFile struct {
	vfs.File
	in *build
}

// Sync implements vfs.File.
func (f lazyFile) Sync() error {
	if f.in.lazy.Load() {
		return nil
	}
	return f.File.Sync()
}

// SyncData implements vfs.File.
func (f lazyFile) SyncData() error {
	if f.in.lazy.Load() {
		return nil
	}
	return f.File.SyncData()
}

// SyncTo implements vfs.File.
func (f lazyFile) SyncTo(length int64) (fullSync bool, err error) {
	if f.in.lazy.Load() {
		return false, nil
	}
	return f.File.SyncTo(length)
}

// dirFile is a directory handle that is open only during Sync. Pebble holds six directory handles
// per store just to sync them. They would use most of the file descriptors of a member with
// thousands of stores.
type dirFile struct {
	// File is already closed, so every method except Sync and Close fails.
	vfs.File
	open func() (vfs.File, error)
}

// OpenDir implements vfs.FS.
func (b *buildFS) OpenDir(name string) (vfs.File, error) {
	open := func() (vfs.File, error) { return b.openDir(name) }
	f, err := open()
	if err != nil {
		return nil, err
	}
	return dirFile{f, open}, f.Close()
}

// Sync implements vfs.File.
func (d dirFile) Sync() error {
	f, err := d.open()
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// Close implements vfs.File.
func (dirFile) Close() error { return nil }

// logCategory is Pebble's disk write category for the write-ahead log.
const logCategory = "pebble-wal"

// trailerBytes is the largest write that emptyLog accepts. It is larger than the trailer record
// that Pebble writes when it closes a log, and smaller than any batch.
const trailerBytes = 20

// emptyLog is a stub for the write-ahead log file, which Pebble creates and keeps open even with
// DisableWAL. The real file is closed immediately and stays empty. An empty log is valid, because a
// crash can leave one too.
type emptyLog struct{ vfs.File }

func closedLog(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return emptyLog{f}, f.Close()
}

func (emptyLog) Write(b []byte) (int, error) {
	if len(b) > trailerBytes {
		return 0, errors.New("mvcc: a store has no write-ahead log")
	}
	return len(b), nil
}

func (emptyLog) Preallocate(int64, int64) error { return nil }
func (emptyLog) Sync() error                    { return nil }
func (emptyLog) SyncData() error                { return nil }
func (emptyLog) SyncTo(int64) (bool, error)     { return true, nil }
func (emptyLog) Fd() uintptr                    { return vfs.InvalidFd }
func (emptyLog) Close() error                   { return nil }
