package space

import (
	"os"

	"golang.org/x/sys/unix"
)

// diskOf converts the result of statfs. Block counts are in units of the fragment size (Frsize),
// which on some file systems is smaller than the preferred I/O size (Bsize).
func diskOf(st *unix.Statfs_t) Disk {
	unit := st.Frsize
	if unit == 0 { // not reported by this file system
		unit = st.Bsize
	}
	// Blocks reserved for root do not count as free.
	return Disk{Total: int64(st.Blocks) * unit, Free: int64(st.Bavail) * unit}
}

// preallocate reserves the blocks of a file up to a size.
func preallocate(f *os.File, size int64) error { return unix.Fallocate(int(f.Fd()), 0, 0, size) }

// syncDisk makes everything durable on the disk of a directory.
func syncDisk(dir string) {
	if f, err := os.Open(dir); err == nil {
		_ = unix.Syncfs(int(f.Fd()))
		_ = f.Close()
	}
}
