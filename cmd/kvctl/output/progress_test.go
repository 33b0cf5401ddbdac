package output

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/activity"
)

func TestProgressLineYieldsToOutputAndPrompts(t *testing.T) {
	var screen strings.Builder
	out := AboveProgress(&screen)
	lastLine.draw(&screen, "too long", 4, false)
	fmt.Fprint(out, "half ")
	lastLine.draw(&screen, "hidden", 80, false)
	fmt.Fprintln(out, "a line")
	resume := PauseProgress()
	fmt.Fprint(out, "Sure? ")
	lastLine.draw(&screen, "hidden", 80, false)
	resume()
	lastLine.draw(&screen, "in the background", 0, false)
	lastLine.draw(&screen, "again", 80, false)
	PauseProgress()()
	require.Equal(t, "|too|half a line\nSure? |again|", strings.ReplaceAll(screen.String(), eraseLine, "|"))
}

func TestProgressEstimatesEachPhaseSeparately(t *testing.T) {
	var m meter
	tracker := activity.From(activity.With(t.Context()))
	tracker.Bytes("Saving", 20e6, 100e6)
	require.Equal(t, "[1s] Saving: 20 MB of 100 MB (20%)", m.describe(tracker.State(), time.Second))
	tracker.Add(20e6)
	require.Equal(t, "[3s] Saving: 40 MB of 100 MB (40%), 10 MB/s, 6 s left", m.describe(tracker.State(), 3*time.Second))
	tracker.Count("Comparing", 12, 10)
	require.Equal(t, "[4s] Comparing: 12 of 12 (100%)", m.describe(tracker.State(), 4*time.Second))
	tracker.Phase("a\nb")
	_, err := tracker.Reader(strings.NewReader("abc")).Read(make([]byte, 9))
	require.NoError(t, err)
	require.Equal(t, `[5s] a\nb: 3 B read`, m.describe(tracker.State(), 5*time.Second))
}
