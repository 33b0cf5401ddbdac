package pipeline

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/shard/command"
)

// silent is a tenure whose log tells nothing of a proposal before it is lost.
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

// A tenure that ended with writes in flight is looked at until its proposals have ended, and no
// longer, whatever becomes of the writes.
func TestGroupCommitForgetsTheLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, tenure := &GroupCommitter{}, &silent{lost: make(chan multiraft.Signal)}
		p := New(Env{Tenure: tenure, GroupCommitter: c, Limits: Limits{BatchWrites: 1}})
		looking := func() bool {
			<-time.After(3 * lookEvery)
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.mu.looking
		}
		require.True(t, p.Enqueue(&Write{Ctx: t.Context(), Foreign: []command.Txn{{Revision: 2}}}))
		require.True(t, looking())
		tenure.over.Store(true)
		require.True(t, looking())
		close(tenure.lost)
		require.False(t, looking())
		require.Equal(t, 1, p.Backlog().Batches)
	})
}
