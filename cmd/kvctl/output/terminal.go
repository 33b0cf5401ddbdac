package output

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// IsTerminal reports whether w is a terminal.
func IsTerminal(w io.Writer) bool {
	if above, ok := w.(aboveProgress); ok {
		w = above.Writer
	}
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// RefreshInterval is the refresh interval of --watch.
const RefreshInterval = 2 * time.Second

// Redraw draws a screen periodically until ctx ends. On a terminal it overwrites the last one.
func Redraw(ctx context.Context, out io.Writer, draw func(context.Context, io.Writer) error) error {
	const clear = "\x1b[H\x1b[2J"
	for {
		var screen bytes.Buffer
		if IsTerminal(out) {
			screen.WriteString(clear)
		}
		if err := draw(ctx, &screen); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
		if _, err := out.Write(screen.Bytes()); err != nil {
			return err
		}
		if !timeutil.Sleep(ctx, RefreshInterval) {
			return nil
		}
	}
}

// drawableWidth returns a terminal's width. It returns 0 if f cannot redraw a line, or if this
// process is a background job, which must not overwrite the shell's prompt.
func drawableWidth(f *os.File) int {
	width, _, err := term.GetSize(int(f.Fd()))
	if err != nil || os.Getenv("TERM") == "dumb" {
		return 0
	}
	if foreground, err := unix.IoctlGetInt(int(f.Fd()), unix.TIOCGPGRP); err == nil && foreground != unix.Getpgrp() {
		return 0
	}
	return cmp.Or(width, 80)
}
