package diskfs

import (
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// StallFS detects a disk that has stopped completing writes, by tracking the creation, writing and
// syncing of files. It must never delay or change an operation.
//
// Pebble's own health check starts a goroutine and a ticker for each open file, which a member with
// thousands of idle stores cannot afford.
type StallFS struct {
	vfs.FS
	work timeutil.Progress
}

// NewStallFS wraps the operating system's file system.
func NewStallFS() *StallFS { return &StallFS{FS: vfs.Default} }

// Stall returns how long operations have been pending without any of them finishing. It is cheap.
func (fs *StallFS) Stall() time.Duration { return fs.work.Stalled() }

// Unwrap implements vfs.FS.
func (fs *StallFS) Unwrap() vfs.FS { return fs.FS }

// Create implements vfs.FS.
func (fs *StallFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	fs.work.Begin()
	defer fs.work.End()
	return fs.track(fs.FS.Create(name, category))
}

// OpenDir implements vfs.FS. Directories are opened to be synced.
func (fs *StallFS) OpenDir(name string) (vfs.File, error) { return fs.track(fs.FS.OpenDir(name)) }

func (fs *StallFS) track(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &stallFile{File: f, work: &fs.work}, nil
}

type stallFile struct {
	vfs.File
	work *timeutil.Progress
}

func (f *stallFile) Write(b []byte) (int, error) {
	f.work.Begin()
	defer f.work.End()
	return f.File.Write(b)
}

func (f *stallFile) Sync() error {
	f.work.Begin()
	defer f.work.End()
	return f.File.Sync()
}

func (f *stallFile) SyncData() error {
	f.work.Begin()
	defer f.work.End()
	return f.File.SyncData()
}

func (f *stallFile) SyncTo(length int64) (fullSync bool, err error) {
	f.work.Begin()
	defer f.work.End()
	return f.File.SyncTo(length)
}
