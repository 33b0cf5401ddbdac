package logstore

import (
	"fmt"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// failStopFS exits the process with an error message when the write-ahead log cannot be written.
// Pebble cannot continue after such an error either, but it may panic instead of returning the
// error. That happens if the error arrives between two writes, or while Pebble switches to a new
// file. The panic may occur on one of Pebble's own goroutines.
type failStopFS struct {
	vfs.FS
	// stop exits the process and does not return. It is nil while the store opens or closes, and
	// write errors are then returned to the caller instead.
	stop atomic.Pointer[func(error)]
}

// Unwrap implements vfs.FS.
func (f *failStopFS) Unwrap() vfs.FS { return f.FS }

func (f *failStopFS) check(name string, err error) error {
	if err != nil {
		if stop := f.stop.Load(); stop != nil {
			(*stop)(fmt.Errorf("logstore: writing %s: %w", name, err))
		}
	}
	return err
}

// guard wraps a write-ahead log that was opened for writing, so that its write errors exit the
// process. It returns all other files unchanged.
func (f *failStopFS) guard(name string, file vfs.File, err error) (vfs.File, error) {
	if _, manifest, ok := parseName(f.PathBase(name)); !ok || manifest {
		return file, err
	}
	if f.check(name, err) != nil {
		return nil, err
	}
	return &failStopFile{File: file, fs: f, name: name}, nil
}

// Create implements vfs.FS.
func (f *failStopFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	return f.guard(name, file, err)
}

// ReuseForWrite implements vfs.FS.
func (f *failStopFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.ReuseForWrite(from, to, category)
	return f.guard(to, file, err)
}

// OpenDir implements vfs.FS. Errors on the directory also exit the process, because Pebble syncs
// the directory for each new write-ahead log.
func (f *failStopFS) OpenDir(name string) (vfs.File, error) {
	dir, err := f.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return &failStopFile{File: dir, fs: f, name: name}, nil
}

type failStopFile struct {
	vfs.File
	fs   *failStopFS
	name string
}

func (f *failStopFile) Write(b []byte) (int, error) {
	n, err := f.File.Write(b)
	return n, f.fs.check(f.name, err)
}

func (f *failStopFile) Sync() error     { return f.fs.check(f.name, f.File.Sync()) }
func (f *failStopFile) SyncData() error { return f.fs.check(f.name, f.File.SyncData()) }
func (f *failStopFile) Close() error    { return f.fs.check(f.name, f.File.Close()) }

func (f *failStopFile) SyncTo(length int64) (fullSync bool, err error) {
	fullSync, err = f.File.SyncTo(length)
	return fullSync, f.fs.check(f.name, err)
}
