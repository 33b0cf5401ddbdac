package sequencer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// TestSequencerLimitsReservedRevisionsAccordingToRecentUse drives a window with random load, and
// checks its size against a complete record of the revisions used.
func TestSequencerLimitsReservedRevisionsAccordingToRecentUse(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		type use struct {
			at   time.Duration
			next int64
		}
		var w window
		now, next, end := time.Duration(0), int64(2), int64(2)
		w.reset(now, next)
		all := []use{{now, next}}
		recent := func() int64 {
			for _, u := range all {
				if u.at >= now-windowSpan {
					return next - u.next
				}
			}
			return 0
		}
		for range 200 {
			now += time.Duration(rapid.IntRange(0, 300).Draw(t, "ms")) * time.Millisecond
			all = append(all, use{now, next})
			n := int64(rapid.IntRange(0, 1000).Draw(t, "used"))
			if next+n > end {
				reach := w.extend(now, next, n)
				require.GreaterOrEqual(t, reach, n, "callers are served")
				require.LessOrEqual(t, reach, max(recent(), MinWindow, 2*n))
				end = next + reach
			}
			next += n
			if w.low(end - next) {
				end = max(end, next+w.extend(now, next, 0))
			}
			if keep, ok := w.shrink(now, next, end-next); ok {
				require.Less(t, keep, end-next)
				end = next + keep
			}
			require.LessOrEqual(t, end-next, max(recent(), MinWindow)*5/4, "what a crash skips")
		}
	})
}
