package diskutil

import "golang.org/x/sys/unix"

// sizeOf converts the kernel's report on a file system. Blocks reserved for root do not count as
// free.
func sizeOf(st *unix.Statfs_t) DiskSize {
	unit := int64(st.Bsize)
	return DiskSize{Total: int64(st.Blocks) * unit, Free: int64(st.Bavail) * unit}
}
