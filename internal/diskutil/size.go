package diskutil

import "golang.org/x/sys/unix"

// DiskSize is the total and free space of a file system, in bytes. Total is 0 if it is unknown.
type DiskSize struct{ Total, Free int64 }

// DiskSizeOf measures the file system that holds dir.
func DiskSizeOf(dir string) (DiskSize, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return DiskSize{}, err
	}
	return sizeOf(&st), nil
}
