package mvcc

import (
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"
)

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
