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

// buildFS is a file system on which directories can be built that nobody looks into after
// a crash: nothing in them is synced before they are complete. Pebble syncs a dozen files
// and directories one after another when a checkpoint is made, opened, written, closed and opened
// again; at the end they need little more than one commit of the disk's journal.
//
// A directory is built under another name, and is reached by the name that it will have. So a
// store that was opened in it stays open when it gets that name.
type buildFS struct {
	vfs.FS
	// valuesDamaged is told of files of values that are damaged.
	valuesDamaged func(name string, err error)
	// under is the number of builds, to be looked at without the lock.
	under atomic.Int64
	// mu is held for reading by each operation that names a file, so that no directory is
	// renamed meanwhile.
	mu sync.RWMutex
	// builds are the directories being built, by the names that they will have.
	builds map[string]*build
}

// build is a directory that is being built.
type build struct {
	// partial is its name until it is complete.
	partial string
	// lazy: what is to be synced is noted instead.
	lazy atomic.Bool
	mu   sync.Mutex
	// paths have to be synced.
	paths map[string]struct{}
}

func newBuildFS(fs vfs.FS) *buildFS {
	return &buildFS{FS: fs, builds: map[string]*build{}}
}

// begin makes an empty directory, in which nothing is synced until complete. end must
// follow, whatever it returns.
func (b *buildFS) begin(dir string) error {
	in := &build{partial: dir + partialSuffix, paths: map[string]struct{}{}}
	in.paths[in.partial] = struct{}{}
	in.lazy.Store(true)
	b.mu.Lock()
	b.builds[dir] = in
	b.mu.Unlock()
	b.under.Add(1)
	if err := b.FS.RemoveAll(in.partial); err != nil {
		return diskError("remove what was not completed", err)
	}
	return diskError("make directory", b.FS.MkdirAll(in.partial, 0o700))
}

// end removes a directory that has not got its name, and forgets it.
func (b *buildFS) end(dir string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if in := b.builds[dir]; in != nil {
		delete(b.builds, dir)
		b.under.Add(-1)
		// What is left is removed before the next attempt.
		_ = b.FS.RemoveAll(in.partial)
	}
}

// maxSyncs bounds what is synced at a time.
const maxSyncs = 16

// complete makes durable what was written into a directory, and gives it its name. Files
// in it may be in use: from here on they are synced as they always are.
func (b *buildFS) complete(dir string) error {
	b.mu.RLock()
	in := b.builds[dir]
	b.mu.RUnlock()
	// First this: what is written from now on is synced by who writes it.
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
				return nil // removed meanwhile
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
	b.under.Add(-1)
	return nil
}

// find returns where a path is now, and the build that it lies in; nil if none. mu is held.
func (b *buildFS) find(path string) (string, *build) {
	if b.under.Load() == 0 {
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

// wrote notes that something at a path has to be synced, and what its directory holds.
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

// gone notes that a path is no more.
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
		return openValues(name, f, err, b.valuesDamaged)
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

// Link implements vfs.FS. What is linked is durable, its new name is not.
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
	// Before it is: complete does not miss it then.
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
