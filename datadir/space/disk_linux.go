package space

import (
	"os"

	"golang.org/x/sys/unix"
)

// preallocate reserves the blocks of a file up to a size.
func preallocate(f *os.File, size int64) error { return unix.Fallocate(int(f.Fd()), 0, 0, size) }

// syncDisk makes everything durable on the disk of a directory.
func syncDisk(dir string) {
	if f, err := os.Open(dir); err == nil {
		_ = unix.Syncfs(int(f.Fd()))
		_ = f.Close()
	}
}
