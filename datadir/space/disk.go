package space

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/internal/diskutil"
)

// Measure returns the size and free space of the disks that hold the directories.
func Measure(dirs ...string) ([]Disk, error) {
	var disks []Disk
	for _, dir := range dirs {
		size, err := diskutil.DiskSizeOf(dir)
		if err != nil {
			return nil, fmt.Errorf("check the free disk space of %q: %w", dir, err)
		}
		disks = append(disks, Disk(size))
	}
	return disks, nil
}

// sameDisk reports whether two directories are on the same file system.
func sameDisk(a, b string) bool {
	var x, y unix.Stat_t
	return unix.Stat(a, &x) == nil && unix.Stat(b, &y) == nil && x.Dev == y.Dev
}

// allocated returns the disk space that a file occupies, in bytes, or 0 if the file does not exist.
func allocated(file string) int64 {
	var st unix.Stat_t
	if unix.Stat(file, &st) != nil {
		return 0
	}
	return min(st.Size, st.Blocks*512) // Blocks is in 512-byte units on every file system
}

// allocate grows a file from held to size bytes, and makes sure that the file system really
// allocates the blocks.
func allocate(f *os.File, held, size int64) error {
	err := preallocate(f, size)
	if err == nil {
		var st unix.Stat_t
		// Some file systems report success without allocating.
		if unix.Fstat(int(f.Fd()), &st) != nil || st.Blocks*512 >= size {
			return nil
		}
	} else if !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	// Random bytes, so that the file system cannot compress them.
	if _, err := io.CopyN(io.NewOffsetWriter(f, held), rand.Reader, size-held); err != nil {
		return err
	}
	return f.Sync()
}
