//go:build linux || darwin

package fssize

import "golang.org/x/sys/unix"

// Of measures the file system that holds dir.
func Of(dir string) (Size, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return Size{}, err
	}
	return sizeOf(&st), nil
}
