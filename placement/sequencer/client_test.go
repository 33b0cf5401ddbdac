package sequencer

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSequencerClientReturnsErrBusyWhenQueueIsFull(t *testing.T) {
	var stats Counters
	c := &Client{Closed: make(chan struct{}), Stats: &stats, NewTimer: func(func()) timer { return noopTimer{} },
		Sequencer: func() (uint64, uint64) { return 0, 0 }}
	for range maxWaiting + 1 {
		_, err := c.enqueue(MainLane, 1, 0, nil)
		require.NoError(t, err)
	}
	_, err := c.enqueue(MainLane, 1, 0, nil)
	require.ErrorIs(t, err, ErrBusy)
	_, err = c.enqueue(ProbeLane, 0, 0, nil)
	require.NoError(t, err)
	require.EqualValues(t, 1, c.mu.lanes[MainLane].request.Count)
	require.NotPanics(t, func() { c.PeerDown(3) })
}

// A host bounces each frame for a tenant member that is not running, which causes a call of
// PeerDown. If each call made both of the client's message streams (lanes) resend, the number of
// frames would double with every round trip.
func TestSequencerClientBacksOffBeforeResendAfterConnectionLoss(t *testing.T) {
	var posts int
	var timers []func()
	c := &Client{
		Me: 1, Closed: make(chan struct{}), Stats: &Counters{}, Sequencer: func() (uint64, uint64) { return 2, 1 },
		NewTimer: func(fire func()) timer { timers = append(timers, fire); return noopTimer{} },
		Post:     func(uint64, Request) (Response, bool, error) { posts++; return Response{}, false, nil },
	}
	for l := range lanes {
		_, err := c.enqueue(l, 0, 0, nil)
		require.NoError(t, err)
	}
	c.PeerDown(2)
	c.PeerDown(2)
	require.Equal(t, 2, posts)
	for _, fire := range timers {
		fire()
	}
	require.Equal(t, 4, posts)
}
