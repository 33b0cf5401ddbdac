package health

import (
	"fmt"
	"os"
	"strconv"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

func describeFileSystem(dir string) string {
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
	self, err := procfs.Self()
	if err != nil {
		return 0, false
	}
	info, err := self.FDInfo(strconv.Itoa(fd))
	if err != nil {
		return 0, false
	}
	mounts, _ := self.MountInfo() // empty after an error
	return findDevice(info.MntID, mounts)
}

// findDevice returns the device number of the mount with the given ID.
func findDevice(id string, mounts []*procfs.MountInfo) (device uint64, ok bool) {
	for _, m := range mounts {
		if strconv.Itoa(m.MountID) == id {
			var major, minor uint32
			_, err := fmt.Sscanf(m.MajorMinorVer, "%d:%d", &major, &minor)
			return unix.Mkdev(major, minor), err == nil
		}
	}
	return 0, false
}
