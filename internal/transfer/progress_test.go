package transfer

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRepeatedCopyIsAnAttemptAndNotProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tracker Tracker
		began := time.Now()
		tracker.Begin(1, 2, 3, 4)
		tracker.Advance(1, 100, 100)
		tracker.End(1, nil)
		require.Empty(t, tracker.Incoming())

		tracker.Begin(1, 2, 3, 4)
		tracker.Advance(1, 0, 100)
		<-time.After(2 * time.Second)
		tracker.Advance(1, 40, 100)
		p := tracker.Incoming()[0]
		require.Equal(t, 2, p.Attempts)
		require.Equal(t, began, p.Advanced)
		require.Equal(t, 3*time.Second, p.Remaining())

		tracker.End(1, errLink)
		require.Equal(t, errLink.Error(), tracker.Incoming()[0].Waiting)
		<-time.After(2 * repeatWindow)
		require.Empty(t, tracker.Incoming())
	})
}
