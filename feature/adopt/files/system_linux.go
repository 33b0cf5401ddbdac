package files

import "golang.org/x/sys/unix"

// swap exchanges two names atomically.
func swap(a, b string) error {
	return unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE)
}

// isMountPoint reports whether a file system is mounted at path. It does not follow a symbolic
// link.
func isMountPoint(path string) bool {
	var stat unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, 0, &stat)
	if err != nil || stat.Attributes_mask&unix.STATX_ATTR_MOUNT_ROOT == 0 { // before Linux 5.8
		return onOtherDevice(path)
	}
	return stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}
