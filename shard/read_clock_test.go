package shard

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/shard/ownership"
)

// sharingSequencer is a remote sequencer whose requests the test sends and answers.
type sharingSequencer struct {
	*fakeSequencer
	begun chan sharedRequest
}

type sharedRequest struct {
	sent     *atomic.Bool
	revision chan int64
}

func (s *sharingSequencer) BeginCurrent(sent *atomic.Bool) func(context.Context) (ownership.Grant, error) {
	r := sharedRequest{sent, make(chan int64)}
	s.begun <- r
	return func(context.Context) (ownership.Grant, error) {
		if revision, ok := <-r.revision; ok {
			return ownership.Grant{First: revision}, nil
		}
		return ownership.Grant{}, context.DeadlineExceeded
	}
}

func TestReadsShareARequestForTheCurrentRevisionUntilItIsSent(t *testing.T) {
	seq := &sharingSequencer{begun: make(chan sharedRequest, 8)}
	r, _, _ := single(t, func(c *Config) { seq.fakeSequencer, c.Sequencer = c.Sequencer.(*fakeSequencer), seq })
	seq.set(func() { seq.mu.remote = true })
	read := func() <-chan int64 {
		got := make(chan int64, 1)
		r.tenure.Load().readings.get(t.Context(), 0, func(g ownership.Grant, _ error) { got <- g.First })
		return got
	}

	first := read()
	early := <-seq.begun
	joined := read()
	early.sent.Store(true)
	later := read()
	late := <-seq.begun // while the first request is in flight
	early.revision <- 7
	require.EqualValues(t, 7, <-first)
	require.EqualValues(t, 7, <-joined)

	close(late.revision)
	(<-seq.begun).revision <- 8
	require.EqualValues(t, 8, <-later, "a failed request is repeated")
	require.Empty(t, seq.begun)
}
