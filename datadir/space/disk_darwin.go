package space

import (
	"errors"
	"os"
)

// preallocate is not implemented on macOS, so the ballast file is filled by writing to it.
func preallocate(*os.File, int64) error { return errors.ErrUnsupported }

// syncDisk makes the changes to a directory durable. Go syncs with F_FULLFSYNC, which also flushes
// the drive's cache.
func syncDisk(dir string) {
	if f, err := os.Open(dir); err == nil {
		_ = f.Sync()
		_ = f.Close()
	}
}
