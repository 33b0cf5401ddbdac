package output

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// progressDelay keeps quick commands free of progress output.
	progressDelay  = time.Second
	redrawInterval = 250 * time.Millisecond
	appendInterval = 10 * time.Second
	eraseLine      = "\r\x1b[K"
)

// progressLine is the terminal's last line. It is erased before any other output.
type progressLine struct {
	mu sync.Mutex
	// drawn is the terminal that shows the line, or nil.
	drawn  io.Writer
	pauses int
	// midLine is set while other output has left the cursor within a line.
	midLine bool
}

// lastLine is global, because a process has one terminal.
var lastLine progressLine

// PauseProgress erases the progress line until resume is called. Use it around prompts, and around
// output that bypasses AboveProgress. The cursor must then be at the start of a line.
func PauseProgress() (resume func()) {
	lastLine.pause()
	return func() { lastLine.resume(false) }
}

func (l *progressLine) pause() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pauses++
	if l.drawn != nil {
		fmt.Fprint(l.drawn, eraseLine)
		l.drawn = nil
	}
}

func (l *progressLine) resume(midLine bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pauses--
	l.midLine = midLine
}

// draw shows text. With keep, the text becomes an ordinary line that is never erased.
func (l *progressLine) draw(terminal io.Writer, text string, width int, keep bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.pauses > 0 || l.midLine || width < 2:
	case keep:
		fmt.Fprintln(terminal, text)
	default:
		fmt.Fprintf(terminal, "%s%.*s", eraseLine, width-1, text) // a wrapped line could not be erased
		l.drawn = terminal
	}
}

// AboveProgress returns a writer whose output does not mix with the progress line.
func AboveProgress(w io.Writer) io.Writer { return aboveProgress{w} }

type aboveProgress struct{ io.Writer }

// Write implements io.Writer.
func (w aboveProgress) Write(b []byte) (int, error) {
	if len(b) > 0 {
		lastLine.pause()
		defer lastLine.resume(b[len(b)-1] != '\n')
	}
	return w.Writer.Write(b)
}

// ShowProgress displays the context's progress until ctx ends. With keep, it appends a line now and
// then instead of redrawing one.
func ShowProgress(ctx context.Context, terminal *os.File, keep bool) {
	defer func() { PauseProgress()() }()
	began, interval := time.Now(), redrawInterval
	if keep {
		interval = appendInterval
	}
	var m meter
	for wait := progressDelay; timeutil.Sleep(ctx, wait); wait = interval {
		lastLine.draw(terminal, m.describe(activity.From(ctx).State(), time.Since(began)), drawableWidth(terminal), keep)
	}
}

// meter remembers when it first saw a phase, to estimate the phase's speed.
type meter struct {
	first activity.State
	seen  time.Duration
}

func (m *meter) describe(s activity.State, elapsed time.Duration) string {
	if s.Phase != m.first.Phase || s.Done < m.first.Done {
		m.first, m.seen = s, elapsed
	}
	amount := func(n int64) string { return fmt.Sprint(n) }
	if s.Bytes {
		amount = FormatSize
	}
	text := fmt.Sprintf("[%v] %s", elapsed.Truncate(time.Second), OneLine(s.Phase))
	switch total := max(s.Total, s.Done); {
	case s.Total > 0:
		text += fmt.Sprintf(": %s of %s (%d%%)", amount(s.Done), amount(total), 100*s.Done/total)
	case s.Done > 0:
		text += ": " + amount(s.Done)
	case s.Read > 0:
		text += ": " + FormatSize(s.Read) + " read"
	}
	if measured := elapsed - m.seen; measured >= time.Second && s.Done > m.first.Done {
		rate := float64(s.Done-m.first.Done) / measured.Seconds()
		if s.Bytes {
			text += ", " + FormatSize(int64(rate)) + "/s"
		}
		if s.Total > s.Done {
			text += ", " + FormatSeconds(int64(float64(s.Total-s.Done)/rate)) + " left"
		}
	}
	return text
}
