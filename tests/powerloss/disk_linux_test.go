package powerloss

import (
	"context"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

const (
	// The ioctl EXT4_IOC_SHUTDOWN, and its flags that do not write file data.
	ioctlShutdown  = 0x8004587d
	commitJournal  = 1
	discardJournal = 2

	loopMajor = 7
	pageBytes = 4 << 10
)

// disk is an ext4 image that can lose power.
type disk struct{ image, dir string }

// newDisk returns an empty, mounted disk.
func newDisk(t *testing.T) disk {
	d := disk{image: filepath.Join(t.TempDir(), "image"), dir: t.TempDir()}
	run(t, "mkfs.ext4", "-q", d.image, "2G")
	d.mount(t)
	t.Cleanup(func() { _ = unix.Unmount(d.dir, unix.MNT_DETACH) })
	return d
}

func run(t *testing.T, name string, args ...string) {
	out, err := exec.CommandContext(testcluster.Context(t), name, args...).CombinedOutput()
	require.NoError(t, err, "%s: %s", name, out)
}

// mount turns off the periodic commits and the flush on rename, which could hide a missing sync.
func (d disk) mount(t *testing.T) {
	run(t, "mount", "-o", "loop,noauto_da_alloc,commit=600", d.image, d.dir)
}

// cut discards what has not reached the disk, and mounts the disk again. No file may be open.
func (d disk) cut(t *testing.T, journal int) {
	root, err := os.Open(d.dir)
	require.NoError(t, err)
	defer root.Close()
	// If the image were not mounted, the ioctl would shut down the machine's own file system.
	var inner, outer unix.Stat_t
	require.NoError(t, unix.Fstat(int(root.Fd()), &inner))
	require.NoError(t, unix.Stat(filepath.Dir(d.dir), &outer))
	require.True(t, inner.Dev != outer.Dev && unix.Major(inner.Dev) == loopMajor, "no image is mounted at %s", d.dir)
	require.NoError(t, unix.IoctlSetPointerInt(int(root.Fd()), ioctlShutdown, journal))
	require.NoError(t, root.Close())
	testcluster.Eventually(t, func(context.Context) error { return unix.Unmount(d.dir, 0) })
	d.mount(t)
}

// writeBackHalf writes a random half of each file's pages to the disk.
func (d disk) writeBackHalf(t *testing.T, rng *rand.Rand) {
	require.NoError(t, filepath.Walk(d.dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil || !info.Mode().IsRegular() {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		for at := int64(0); at < info.Size() && err == nil; at += pageBytes {
			if rng.IntN(2) == 0 {
				err = unix.SyncFileRange(int(f.Fd()), at, pageBytes, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT)
			}
		}
		return err
	}))
}
