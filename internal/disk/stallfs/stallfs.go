package stallfs

import (
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvd-io/kvd/internal/base/progress"
)

// FS tracks the creation, writing and syncing of files.
type FS struct {
	vfs.FS
	work progress.Work
}

// New wraps the operating system's file system.
func New() *FS { return &FS{FS: vfs.Default} }

// Stall returns how long operations have been pending without any of them finishing. It is cheap.
func (fs *FS) Stall() time.Duration { return fs.work.Stands() }

// Unwrap implements vfs.FS.
func (fs *FS) Unwrap() vfs.FS { return fs.FS }

// Create implements vfs.FS.
func (fs *FS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	fs.work.Begin()
	defer fs.work.End()
	return fs.track(fs.FS.Create(name, category))
}

// OpenDir implements vfs.FS. Directories are opened to be synced.
func (fs *FS) OpenDir(name string) (vfs.File, error) { return fs.track(fs.FS.OpenDir(name)) }

func (fs *FS) track(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &file{File: f, work: &fs.work}, nil
}

type file struct {
	vfs.File
	work *progress.Work
}

func (f *file) Write(b []byte) (int, error) {
	f.work.Begin()
	defer f.work.End()
	return f.File.Write(b)
}

func (f *file) Sync() error {
	f.work.Begin()
	defer f.work.End()
	return f.File.Sync()
}

func (f *file) SyncData() error {
	f.work.Begin()
	defer f.work.End()
	return f.File.SyncData()
}

func (f *file) SyncTo(length int64) (fullSync bool, err error) {
	f.work.Begin()
	defer f.work.End()
	return f.File.SyncTo(length)
}
