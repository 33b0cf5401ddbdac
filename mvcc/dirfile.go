package mvcc

import (
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// dirFile is a directory that is open only while it is synced. Pebble keeps six of each store open
// for nothing else, which are most of the descriptors of a member with thousands of stores.
type dirFile struct {
	// File is closed: all but Sync and Close fails.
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
