package sequencer

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestQueueIsBounded(t *testing.T) {
	var stats Counters
	c := &Client{Closed: make(chan struct{}), Stats: &stats, NewTimer: func(func()) timer { return noopTimer{} },
		Sequencer: func() (uint64, uint64) { return 0, 0 }}
	for range maxWaiting + 1 {
		_, err := c.enqueue(MainLane, 1, 0)
		require.NoError(t, err)
	}
	_, err := c.enqueue(MainLane, 1, 0)
	require.ErrorIs(t, err, ErrBusy)
	_, err = c.enqueue(ProbeLane, 0, 0)
	require.NoError(t, err)
	require.EqualValues(t, 1, c.mu.lanes[MainLane].ask.Count)
	require.NotPanics(t, func() { c.PeerDown(3) })
}
