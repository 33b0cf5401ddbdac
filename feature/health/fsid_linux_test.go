package health

import (
	"os"
	"testing"

	"github.com/prometheus/procfs"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestIDIsEqualOnlyWithinOneFileSystem(t *testing.T) {
	dir := t.TempDir()
	require.Equal(t, fileSystemID(dir), fileSystemID(t.TempDir()))
	require.NotEqual(t, fileSystemID(dir), fileSystemID("/proc"))
	require.Zero(t, fileSystemID(dir+"/missing"))
}

func TestMountsOfSubvolumesHaveTheDeviceOfTheirFileSystem(t *testing.T) {
	mounts := []*procfs.MountInfo{
		{MountID: 5, ParentID: 21, MajorMinorVer: "8:1"},
		{MountID: 53, MajorMinorVer: "0:40"}, {MountID: 54, MajorMinorVer: "0:40"}, {MountID: 55, MajorMinorVer: "0:44"},
	}
	for mount, want := range map[string]uint64{"53": unix.Mkdev(0, 40), "54": unix.Mkdev(0, 40), "55": unix.Mkdev(0, 44), "21": 0, "": 0} {
		device, ok := findDevice(mount, mounts)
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
