package diskutil

import "golang.org/x/sys/unix"

// sizeOf converts the result of statfs. Block counts are in units of the fragment size (Frsize),
// which on some file systems is smaller than the preferred I/O size (Bsize).
func sizeOf(st *unix.Statfs_t) DiskSize {
	unit := st.Frsize
	if unit == 0 { // not reported by this file system
		unit = st.Bsize
	}
	// Blocks reserved for root do not count as free.
	return DiskSize{Total: int64(st.Blocks) * unit, Free: int64(st.Bavail) * unit}
}
