package output

import (
	"bytes"
	"context"
	"io"
	"os"
	"time"

	"github.com/kvd-io/kvd/internal/base/timeutil"
)

// IsTerminal reports whether w is a terminal.
func IsTerminal(w io.Writer) bool {
	if above, ok := w.(aboveProgress); ok {
		w = above.Writer
	}
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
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
