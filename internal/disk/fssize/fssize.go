package fssize

import "golang.org/x/sys/unix"

// Size is the total and free space of a file system, in bytes. Total is 0 if it is unknown.
type Size struct{ Total, Free int64 }

// Of measures the file system that holds dir.
func Of(dir string) (Size, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return Size{}, err
	}
	return sizeOf(&st), nil
}
