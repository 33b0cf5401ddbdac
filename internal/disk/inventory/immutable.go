package inventory

import (
	"fmt"
	"maps"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Immutable reports whether Pebble writes the file once, from start to end, and then only reads it.
func Immutable(path string) bool {
	extension := filepath.Ext(path)
	return extension == ".sst" || extension == ".blob"
}

// Open implements vfs.FS. Reads of a table or blob file fail once its size has changed.
func (f *FS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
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
	fs   *FS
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
func (f *FS) CheckSizes() error {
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

func (f *FS) resized(path string, got, want int64) error {
	err := fmt.Errorf("%s has %d bytes and should have %d", path, got, want)
	if f.OnResized != nil {
		return f.OnResized(err)
	}
	return fmt.Errorf("%w: %w", pebble.ErrCorruption, err)
}
