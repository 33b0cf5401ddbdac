package space

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// diskOf converts the kernel's report on a file system. Blocks reserved for root do not count as
// free.
func diskOf(st *unix.Statfs_t) Disk {
	unit := int64(st.Bsize)
	return Disk{Total: int64(st.Blocks) * unit, Free: int64(st.Bavail) * unit}
}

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
