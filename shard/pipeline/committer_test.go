package pipeline

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/ownership"
)

// silent is a fake [Tenure] whose proposals get no outcome until the test signals on the channel
// lost.
type silent struct {
	Tenure
	over atomic.Bool
	lost chan multiraft.Signal
}

func (s *silent) Serves() bool                     { return !s.Over() }
func (s *silent) Over() bool                       { return s.over.Load() }
func (s *silent) Propose([]byte) (Proposal, error) { return s, nil }
func (s *silent) Done() <-chan multiraft.Signal    { return s.lost }

func (s *silent) Outcome(multiraft.Signal) multiraft.Outcome {
	return multiraft.Outcome{Kind: multiraft.Unknown}
}

// If an ownership ends with writes in flight, the committer polls its pipeline only until the
// proposals have outcomes.
func TestGroupCommitStopsPollingProposalsAfterOwnershipEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, tenure := &GroupCommitter{}, &silent{lost: make(chan multiraft.Signal)}
		p := New(Env{Now: time.Now, Tenure: tenure, Sequencer: nearSequencer{}, GroupCommitter: c, Limits: Limits{BatchWrites: 1}})
		polling := func() bool {
			<-time.After(3 * pollInterval)
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.mu.polling
		}
		require.True(t, p.Enqueue(&Write{Ctx: t.Context(), Foreign: []command.Txn{{Revision: 2}}}))
		require.True(t, polling())
		tenure.over.Store(true)
		require.True(t, polling())
		close(tenure.lost)
		require.False(t, polling())
		require.Equal(t, 1, p.Backlog().Batches)
	})
}

// abandoned is a [Sender] for writes that never apply.
type abandoned struct{ Sender }

func (abandoned) Abandon(error) {}
func (abandoned) Undecided()    {}

func (s *silent) NotOwner() error { return nil }

func TestOnlyAFullQueuedBatchCountsAsWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stall, tenure := &pressure.Stall{}, &silent{lost: make(chan multiraft.Signal)}
		p := New(Env{Now: time.Now, Tenure: tenure, Sequencer: nearSequencer{}, GroupCommitter: &GroupCommitter{}, Stall: stall,
			Limits: Limits{BatchWrites: 2, BatchBytes: 1 << 20, Depth: 1}})
		// The first write stays in flight, and the third fills the next batch.
		for i, want := range []time.Duration{0, 0, time.Second} {
			require.True(t, p.Enqueue(&Write{Ctx: t.Context(), Sender: abandoned{}, Foreign: []command.Txn{{Revision: 2 + int64(i)}}}))
			<-time.After(time.Second)
			require.Equal(t, want, stall.Total())
		}
		tenure.over.Store(true)
		p.Stop()
		close(tenure.lost)
		<-time.After(time.Second)
		require.Equal(t, time.Second, stall.Total())
	})
}

// nearSequencer is a sequencer whose requests do not overlap.
type nearSequencer struct{ ownership.Sequencer }

func (nearSequencer) OverlapRoundTrip() time.Duration { return 0 }
