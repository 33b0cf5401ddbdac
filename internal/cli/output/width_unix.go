//go:build unix

package output

import (
	"cmp"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// drawableWidth returns a terminal's width. It returns 0 if f cannot redraw a line, or if this
// process is a background job, which must not overwrite the shell's prompt.
func drawableWidth(f *os.File) int {
	size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	if err != nil || os.Getenv("TERM") == "dumb" {
		return 0
	}
	if foreground, err := unix.IoctlGetInt(int(f.Fd()), unix.TIOCGPGRP); err == nil && foreground != syscall.Getpgrp() {
		return 0
	}
	return cmp.Or(int(size.Col), 80)
}
