//go:build linux

package space

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"golang.org/x/sys/unix"
)

// smallDisk mounts a separate file system of size MiB for the duration of the test.
func smallDisk(t *testing.T, size int) string {
	t.Helper()
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%dm", size)); err != nil {
		t.Skipf("no file system can be mounted here: %v", err)
	}
	t.Cleanup(func() { require.NoError(t, unix.Unmount(dir, 0)) })
	return dir
}

// fill creates a file that uses all free space on a disk, and returns its path.
func fill(t *testing.T, dir string) string {
	t.Helper()
	name := filepath.Join(dir, "filler")
	f, err := os.Create(name)
	require.NoError(t, err)
	defer f.Close()
	buf := make([]byte, 64<<10)
	for err == nil {
		_, err = f.Write(buf)
	}
	require.ErrorIs(t, err, unix.ENOSPC)
	disks, err := Measure(dir)
	require.NoError(t, err)
	require.Less(t, disks[0].Free, int64(len(buf)))
	return name
}

func held(b *Ballast, bytes int64) func() bool { return func() bool { return b.Held() == bytes } }

const waitLimit = 30 * time.Second

func TestBallastIsReleasedAndReallocated(t *testing.T) {
	dir := smallDisk(t, 64)
	b := NewBallast(dir, zap.NewNop())
	require.Zero(t, b.Held())
	b.Start()
	defer b.Close()
	require.Eventually(t, held(b, 2<<20), waitLimit, time.Millisecond)
	disks, err := Measure(dir)
	require.NoError(t, err)
	require.EqualValues(t, 62<<20, disks[0].Free, "it is really taken")
	disks, err = MeasureWithBallast([]*Ballast{b})
	require.NoError(t, err)
	require.Equal(t, []Disk{{Total: 64 << 20, Free: 64 << 20}}, disks, "and counts as free")

	filler := fill(t, dir)
	b.Full(true)
	require.Positive(t, b.Free())
	require.Positive(t, b.Held(), "a part of it helps already")
	require.NoError(t, os.WriteFile(filepath.Join(dir, "log"), make([]byte, 64<<10), 0o600))

	require.NoError(t, os.Remove(filler))
	require.Eventually(t, held(b, 2<<20), waitLimit, time.Millisecond)
}

func TestWritesWaitOnceTheBallastIsUsedUp(t *testing.T) {
	dir := smallDisk(t, 16)
	core, logs := observer.New(zap.WarnLevel)
	b := NewBallast(dir, zap.New(core))
	defer b.Close()
	b.take()
	require.EqualValues(t, 512<<10, b.Held())
	filler := fill(t, dir)
	for b.Held() > 0 {
		b.Full(true)
		f, err := os.OpenFile(filler, os.O_APPEND|os.O_WRONLY, 0)
		require.NoError(t, err)
		for err == nil {
			_, err = f.Write(make([]byte, 4096))
		}
		require.NoError(t, f.Close())
	}
	b.take()
	require.Zero(t, b.Held(), "there is no room to take it from")
	full := make(chan struct{})
	go func() {
		b.Full(true)
		close(full)
	}()
	waits := func() bool { return logs.FilterMessageSnippet("ballast is used up").Len() == 1 }
	require.Eventually(t, waits, waitLimit, time.Millisecond)
	select {
	case <-full:
		t.Fatal("an urgent write must wait")
	default:
	}
	require.NoError(t, os.Remove(filler))
	<-full

	fill(t, dir)
	b.GiveUp()
	b.Full(true) // returns because the member is stopping
}

func TestDirectoriesOfOneDiskShareTheBallast(t *testing.T) {
	dir := smallDisk(t, 64)
	wal := filepath.Join(dir, "wal")
	a, b := NewBallast(dir, zap.NewNop()), NewBallast(wal, zap.NewNop())
	defer a.Close()
	defer b.Close()
	require.NoError(t, os.Mkdir(wal, 0o700))
	a.Start()
	b.Start(a)
	require.Eventually(t, held(a, 2<<20), waitLimit, time.Millisecond)
	require.NoFileExists(t, b.file())
	fill(t, dir)
	b.Full(true)
	require.Less(t, a.Held(), int64(2<<20))
	require.Positive(t, b.Free())
}

func TestBallastFromPreviousRunAllowsStartOnFullDisk(t *testing.T) {
	dir := smallDisk(t, 64)
	before := NewBallast(dir, zap.NewNop())
	before.take()
	before.Close()
	fill(t, dir)
	b := NewBallast(dir, zap.NewNop())
	defer b.Close()
	b.Ready()
	require.Positive(t, b.Free())

	// An operator may also free space by deleting the ballast file.
	require.NoError(t, os.Remove(b.file()))
	b.Full(true)
}

func TestReleasingBallastFreesSpaceOnExt4(t *testing.T) {
	dir := t.TempDir()
	image, mount := filepath.Join(dir, "image"), filepath.Join(dir, "disk")
	require.NoError(t, os.WriteFile(image, nil, 0o600))
	require.NoError(t, os.Truncate(image, 64<<20))
	require.NoError(t, os.Mkdir(mount, 0o700))
	for _, args := range [][]string{{"mkfs.ext4", "-q", "-m", "0", image}, {"mount", "-o", "loop", image, mount}} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Skipf("no file system can be mounted here: %v: %s", err, out)
		}
	}
	defer func() { require.NoError(t, unix.Unmount(mount, 0)) }()
	b := NewBallast(mount, zap.NewNop())
	defer b.Close()
	b.take()
	require.Positive(t, b.Held())
	fill(t, mount)
	b.Full(true)
	require.NoError(t, os.WriteFile(filepath.Join(mount, "log"), make([]byte, 64<<10), 0o600))
}

func TestBallastAndMemtableSizesDependOnDiskSize(t *testing.T) {
	require.EqualValues(t, maxBallast, ballastFor(1<<40))
	require.EqualValues(t, 16<<20, MemtableShare(t.TempDir(), 16<<20))
	dir := smallDisk(t, 128)
	require.EqualValues(t, 2<<20, MemtableShare(dir, 64<<20))
	require.EqualValues(t, 1000, MemtableShare(dir, 1000))
	require.EqualValues(t, 1000, MemtableShare(filepath.Join(dir, "none"), 1000))
}

// The file system reports free space, but writes exceed a disk quota.
func TestExceededFileSystemQuotaCountsAsFullDisk(t *testing.T) {
	dir := smallDisk(t, 64)
	left := int64(40 << 20)
	limited := func() *Ballast {
		b := NewBallast(dir, zap.NewNop())
		b.allocate = func(f *os.File, held, size int64) error {
			if size-held > left {
				return unix.EDQUOT
			}
			return allocate(f, held, size)
		}
		t.Cleanup(b.Close)
		return b
	}
	free := func(b *Ballast) int64 {
		disks, err := MeasureWithBallast([]*Ballast{b})
		require.NoError(t, err)
		return disks[0].Free
	}
	b := limited()
	b.take()
	require.EqualValues(t, 2<<20, b.Held())
	require.EqualValues(t, 64<<20, free(b))

	left = 0
	b.doubted.Store(true)
	require.False(t, b.enough())
	require.Zero(t, b.Free())
	require.EqualValues(t, 2<<20, free(b), "the guard learns of it")
	require.True(t, b.give())
	require.Less(t, free(b), int64(2<<20))
	b.Full(false)
	b.take()
	require.Zero(t, free(b))

	again := limited()
	require.Zero(t, free(again), "so does the next run")
	left = 2 << 20
	again.take()
	require.Zero(t, free(again), "there must be more room than the ballast takes")
	left, again.again = 3<<20, time.Time{}
	again.take()
	require.EqualValues(t, 2<<20, again.Held())
	require.EqualValues(t, 64<<20, free(again))
}

func TestBallastShrinksToFitSmallFileSystemQuota(t *testing.T) {
	b := NewBallast(smallDisk(t, 64), zap.NewNop())
	defer b.Close()
	b.allocate = func(f *os.File, held, size int64) error {
		if size-held > 1<<20 {
			return unix.EDQUOT
		}
		return allocate(f, held, size)
	}
	b.take()
	require.EqualValues(t, 512<<10, b.Held(), "the ballast leaves as much as it takes")
}
