package diskutil

import (
	"errors"
	"fmt"
	"syscall"

	"github.com/dustin/go-humanize"
)

// ErrNoSpace means that a file does not fit on its disk.
var ErrNoSpace = errors.New("not enough disk space")

// ScratchDir is a directory to which large files are written.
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
