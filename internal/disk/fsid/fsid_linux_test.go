package fsid

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestIDIsEqualOnlyWithinOneFileSystem(t *testing.T) {
	dir := t.TempDir()
	require.Equal(t, Of(dir), Of(t.TempDir()))
	require.NotEqual(t, Of(dir), Of("/proc"))
	require.Zero(t, Of(dir+"/missing"))
}

func TestMountsOfSubvolumesHaveTheDeviceOfTheirFileSystem(t *testing.T) {
	const mounts = "5 21 8:1 / / rw - ext4 /dev/sda1 rw\n" +
		"53 5 0:40 /a /mnt/a rw - btrfs /dev/sdb1 rw,subvol=/a\n" +
		"54 5 0:40 /b /mnt/b rw - btrfs /dev/sdb1 rw,subvol=/b\n" +
		"55 5 0:44 /a /mnt/c rw - btrfs /dev/sdc1 rw,subvol=/a\n"
	for mount, want := range map[string]uint64{"53": unix.Mkdev(0, 40), "54": unix.Mkdev(0, 40), "55": unix.Mkdev(0, 44), "21": 0, "": 0} {
		device, ok := findDevice("pos:\t0\nmnt_id:\t"+mount+"\nino:\t256\n", mounts)
		require.Equal(t, want, device, "mount %q", mount)
		require.Equal(t, want != 0, ok)
	}
}

func TestMountedDeviceIsReadFromProc(t *testing.T) {
	f, err := os.Open("/proc")
	require.NoError(t, err)
	defer f.Close()
	var st unix.Stat_t
	require.NoError(t, unix.Fstat(int(f.Fd()), &st))
	device, ok := mountedDevice(int(f.Fd()))
	require.True(t, ok)
	require.Equal(t, st.Dev, device)
}
