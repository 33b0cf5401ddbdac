package fsid

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

func describe(dir string) string {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if unix.Fstat(fd, &st) != nil {
		return ""
	}
	// On btrfs, stat reports another device for each subvolume, although they share their space.
	var fs unix.Statfs_t
	if unix.Fstatfs(fd, &fs) == nil && fs.Type == unix.BTRFS_SUPER_MAGIC {
		if device, ok := mountedDevice(fd); ok {
			st.Dev = device
		}
	}
	return fmt.Sprintf("%s/%d", boot, st.Dev)
}

// mountedDevice returns the device number of the mounted file system that holds an open file.
func mountedDevice(fd int) (device uint64, ok bool) {
	info, err := os.ReadFile(fmt.Sprintf("/proc/self/fdinfo/%d", fd))
	if err != nil {
		return 0, false
	}
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return 0, false
	}
	return findDevice(string(info), string(mounts))
}

// findDevice looks up the mount that a file's fdinfo names in the content of mountinfo.
func findDevice(info, mounts string) (device uint64, ok bool) {
	_, rest, _ := strings.Cut(info, "mnt_id:")
	var wanted int
	if _, err := fmt.Sscan(rest, &wanted); err != nil {
		return 0, false
	}
	for line := range strings.Lines(mounts) {
		// Example line: 53 21 0:40 /subvolume /mnt rw - btrfs /dev/sdb1 rw
		var id, parent int
		var major, minor uint32
		if _, err := fmt.Sscanf(line, "%d %d %d:%d", &id, &parent, &major, &minor); err == nil && id == wanted {
			return unix.Mkdev(major, minor), true
		}
	}
	return 0, false
}
