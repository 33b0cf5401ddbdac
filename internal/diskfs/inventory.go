package diskfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Inventory is the file system of one open Pebble database. It detects that another program has
// deleted, moved, replaced or truncated the database's files. The database itself does not notice.
// Writes and syncs of an open file still succeed after the file has been deleted or moved, and the
// data is gone at the next start.
//
// An Inventory lists the files that must exist. A file is added after the operation that creates it
// has returned, and is dropped before an operation that removes it begins. A check therefore never
// reports the database's own changes, and no file operation waits for a check. Errors that do not
// prove a loss, such as a lack of file descriptors, are not reported.
//
// A table or blob file that was overwritten with another one has valid checksums, and Pebble checks
// sizes only at startup. Every read of such a file therefore checks its size. A periodic check
// would be too late, because a compaction can copy the foreign data to a new file in the meantime.
type Inventory struct {
	vfs.FS
	// OnResized, if set, is called when a table or blob file has the wrong size. The operation that
	// found it returns the result instead of pebble.ErrCorruption.
	OnResized func(error) error

	dirs, extensions []string

	mu sync.Mutex
	// files holds the files that are expected to exist, by path. Each operation on a path stores a
	// new entry, so that Check can detect concurrent changes by comparing pointers.
	files map[string]*inventoryEntry
}

type inventoryEntry struct {
	// open is set while the file is open for writing.
	open bool
	// inode is the file's inode number while the file is open for writing, and 0 otherwise. The
	// number of a closed file is unreliable, because some file systems renumber closed files.
	inode uint64
	// size is the largest size of this file that [Inventory.Check] has seen, in bytes.
	size int64
	// extent is the end of the furthest WriteAt, with which a write-ahead log is preallocated. It
	// reveals a truncation that comes before the first check.
	extent atomic.Int64
	// finalSize is the size of a completed table or blob file. It is 0 for all other files.
	finalSize int64
}

// NewInventory returns a file system that tracks the files directly in dirs: Pebble's current
// manifest, its marker files, and the numbered files with one of the extensions. While the database
// is open, these files may be removed only through the returned Inventory.
func NewInventory(base vfs.FS, dirs []string, extensions ...string) *Inventory {
	f := &Inventory{FS: base, extensions: extensions, files: map[string]*inventoryEntry{}}
	for _, dir := range dirs {
		f.dirs = append(f.dirs, filepath.Clean(dir))
	}
	return f
}

// needs reports whether the database needs the file at path. A manifest is needed only while it is
// open, because a closed manifest is obsolete.
func (f *Inventory) needs(path string, open bool) bool {
	name := filepath.Base(path)
	afterNumber := strings.TrimLeft(name, "0123456789")
	return slices.Contains(f.dirs, filepath.Dir(path)) && (slices.Contains(f.extensions, afterNumber) ||
		strings.HasPrefix(name, "marker.") || open && strings.HasPrefix(name, "MANIFEST-"))
}

func (f *Inventory) expect(path string) {
	if !f.needs(path, false) {
		return
	}
	e := &inventoryEntry{}
	if IsImmutable(path) {
		if info, err := f.Stat(path); err == nil {
			e.finalSize = info.Size()
		}
	}
	f.store(path, e)
}

func (f *Inventory) store(path string, e *inventoryEntry) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.files[filepath.Clean(path)] = e
}

func (f *Inventory) forget(paths ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, path := range paths {
		delete(f.files, filepath.Clean(path))
	}
}

// Unwrap implements vfs.FS.
func (f *Inventory) Unwrap() vfs.FS { return f.FS }

// Lock implements vfs.FS. It also records the database's existing files. This is the right moment
// for that, because Pebble calls Lock before it changes any file.
func (f *Inventory) Lock(name string) (io.Closer, error) {
	for _, dir := range f.dirs {
		names, err := f.List(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for _, n := range names {
			f.expect(filepath.Join(dir, n))
		}
	}
	return f.FS.Lock(name)
}

// Create implements vfs.FS.
func (f *Inventory) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f.forget(name)
	file, err := f.FS.Create(name, category)
	return f.opened(name, file, err)
}

// OpenReadWrite implements vfs.FS.
func (f *Inventory) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.OpenReadWrite(name, category, opts...)
	return f.opened(name, file, err)
}

// ReuseForWrite implements vfs.FS. If the file to reuse has been deleted, ReuseForWrite creates a
// new file instead. That is safe, because the old contents were obsolete.
func (f *Inventory) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f.forget(from, to)
	file, err := f.FS.ReuseForWrite(from, to, category)
	if errors.Is(err, fs.ErrNotExist) {
		return f.Create(to, category)
	}
	return f.opened(to, file, err)
}

// Link implements vfs.FS.
func (f *Inventory) Link(from, to string) error {
	err := f.FS.Link(from, to)
	if err == nil {
		f.expect(to)
	}
	return err
}

// Rename implements vfs.FS.
func (f *Inventory) Rename(from, to string) error {
	f.forget(from, to)
	err := f.FS.Rename(from, to)
	if err == nil {
		f.expect(to)
	}
	return err
}

// Remove implements vfs.FS.
func (f *Inventory) Remove(name string) error {
	f.forget(name)
	return f.FS.Remove(name)
}

func (f *Inventory) opened(path string, file vfs.File, err error) (vfs.File, error) {
	if err != nil || !f.needs(path, true) {
		return file, err
	}
	e := &inventoryEntry{open: true}
	if info, err := file.Stat(); err == nil {
		e.inode, e.size = inodeOf(info), info.Size()
	}
	f.store(path, e)
	return &openFile{File: file, fs: f, path: filepath.Clean(path), inventoryEntry: e}, nil
}

type openFile struct {
	vfs.File
	fs             *Inventory
	path           string
	inventoryEntry *inventoryEntry
	// written counts the bytes that were appended.
	written atomic.Int64
}

// Write implements vfs.File.
func (o *openFile) Write(p []byte) (int, error) {
	n, err := o.File.Write(p)
	o.written.Add(int64(n))
	return n, err
}

// WriteAt implements vfs.File.
func (o *openFile) WriteAt(p []byte, offset int64) (int, error) {
	n, err := o.File.WriteAt(p, offset)
	if end := offset + int64(n); n > 0 && end > o.inventoryEntry.extent.Load() {
		o.inventoryEntry.extent.Store(end)
	}
	return n, err
}

// Close implements vfs.File.
func (o *openFile) Close() error {
	f := o.fs
	f.mu.Lock()
	switch {
	case f.files[o.path] != o.inventoryEntry:
	case IsImmutable(o.path):
		f.files[o.path] = &inventoryEntry{finalSize: o.written.Load()}
	case f.needs(o.path, false):
		f.files[o.path] = &inventoryEntry{}
	default:
		delete(f.files, o.path)
	}
	f.mu.Unlock()
	return o.File.Close()
}

// IsImmutable reports whether Pebble writes the file once, from start to end, and then only reads
// it.
func IsImmutable(path string) bool {
	extension := filepath.Ext(path)
	return extension == ".sst" || extension == ".blob"
}

// Open implements vfs.FS. Reads of a table or blob file fail once its size has changed.
func (f *Inventory) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.Open(name, opts...)
	if err != nil {
		return nil, err
	}
	f.mu.Lock()
	e := f.files[filepath.Clean(name)]
	f.mu.Unlock()
	if e == nil || e.finalSize == 0 {
		return file, nil
	}
	return &immutableFile{File: file, fs: f, path: name, size: e.finalSize}, nil
}

// immutableFile is a table or blob file that is open for reading.
type immutableFile struct {
	vfs.File
	fs   *Inventory
	path string
	size int64
}

// ReadAt implements io.ReaderAt. It checks the size after reading, so that it also notices a file
// that was overwritten in the meantime.
func (f *immutableFile) ReadAt(p []byte, at int64) (int, error) {
	n, err := f.File.ReadAt(p, at)
	if info, statErr := f.Stat(); statErr == nil && info.Size() != f.size {
		return 0, f.fs.resized(f.path, info.Size(), f.size)
	}
	return n, err
}

// CheckSizes checks the sizes of all tables and blob files. Call it before taking a checkpoint,
// which links to the files without reading them.
func (f *Inventory) CheckSizes() error {
	f.mu.Lock()
	files := maps.Clone(f.files)
	f.mu.Unlock()
	for path, e := range files {
		if e.finalSize == 0 {
			continue
		}
		if info, err := f.Stat(path); err == nil && info.Size() != e.finalSize {
			return f.resized(path, info.Size(), e.finalSize)
		}
	}
	return nil
}

func (f *Inventory) resized(path string, got, want int64) error {
	err := fmt.Errorf("%s has %d bytes and should have %d", path, got, want)
	if f.OnResized != nil {
		return f.OnResized(err)
	}
	return fmt.Errorf("%w: %w", pebble.ErrCorruption, err)
}
