package diskutil

import (
	"errors"
	"fmt"
	"syscall"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"
)

// DiskSize is the total and free space of a file system, in bytes. Total is 0 if it is unknown.
type DiskSize struct{ Total, Free int64 }

// DiskSizeOf measures the file system that holds dir.
func DiskSizeOf(dir string) (DiskSize, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return DiskSize{}, err
	}
	return sizeOf(&st), nil
}

// ErrNoSpace means that a file does not fit on its disk.
var ErrNoSpace = errors.New("not enough disk space")

// ScratchDir is a directory to which large files are written. A tool checks that a file fits before
// it writes the file, so that it fails early instead of filling the disk.
type ScratchDir string

// Allow returns ErrNoSpace if that many more bytes do not fit. It allows everything if the file
// system does not report its free space.
func (d ScratchDir) Allow(bytes int64) error {
	if size, err := DiskSizeOf(string(d)); err == nil && size.Total != 0 && uint64(max(bytes, 0)) > uint64(size.Free) {
		return fmt.Errorf("%w in %s: at least %s more is needed, and %s is free",
			ErrNoSpace, d, humanize.Bytes(uint64(bytes)), humanize.Bytes(uint64(size.Free)))
	}
	return nil
}

// IsDiskFull reports whether an error was caused by a lack of disk space.
func IsDiskFull(err error) bool {
	return errors.Is(err, ErrNoSpace) || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// ErrNoSpaceForCopy means that a copy does not fit on the receiver's disk. Members report its text
// to the scheduler, so the text must not change.
var ErrNoSpaceForCopy = errors.New("not enough disk space for the copy")

// SmallCopyBytes is the size up to which a copy takes no more space than one ordinary write.
const SmallCopyBytes = 1 << 20

// CopyMargin returns the distance that copies keep from a disk's reserve, for the writes that run
// meanwhile.
func CopyMargin(reserve int64) int64 { return max(reserve/4, SmallCopyBytes) }
