package sequencer

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// election is a sequencer in epoch 7 and term 3, whose voters the test plays.
type election struct {
	*Votes
	position Position
	// results holds the outcomes of the calls of collect, in the order in which they ended.
	results chan uint64
}

func newElection(others ...uint64) *election {
	e := &election{position: Position{Term: 3, Change: 9}, results: make(chan uint64, 8)}
	e.Votes = &Votes{Incarnation: 1, Timeout: time.Second, Stats: &Counters{},
		Position: func() Position { return e.position }, Send: func(uint64, []byte) error { return nil }}
	e.Prove(&Proof{Position: e.position, Epoch: 7, Others: others})
	return e
}

func (e *election) collect() { e.Collect(func(epoch uint64) { e.results <- epoch }) }

func TestSendersVoteConfirmsOnlyIfItCompletesQuorum(t *testing.T) {
	require.EqualValues(t, 7, newElection().Voted(0, 0))
	require.Zero(t, newElection(2).Voted(0, 0))
	require.Zero(t, newElection(2, 3, 4).Voted(2, 3))
	e := newElection(2, 3)
	require.EqualValues(t, 7, e.Voted(2, 3))
	require.Zero(t, e.Voted(4, 3), "not a voter")
	require.Zero(t, e.Voted(2, 2))
	require.Zero(t, e.Voted(2, 4))
	for _, e.position = range []Position{{Term: 4, Change: 9}, {Term: 3, Change: 10}} {
		require.Zero(t, e.Voted(2, 3))
		require.Zero(t, e.Await(t.Context()))
	}
}

func TestRoundNeedsQuorumOfVotesThatWereReadAfterItBegan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newElection(2, 3, 4, 5)
		e.collect()
		e.collect()
		synctest.Sleep(minRoundInterval)
		e.Count(2, Vote{Incarnation: 1, Round: 2, Term: 3})
		e.Count(2, Vote{Incarnation: 1, Round: 1, Term: 3})
		e.Count(6, Vote{Incarnation: 1, Round: 1, Term: 3})
		e.Count(3, Vote{Incarnation: 2, Round: 1, Term: 3})
		e.Count(3, Vote{Incarnation: 1, Round: 1, Term: 2})
		e.Count(3, Vote{Incarnation: 1, Round: 3, Term: 3})
		require.Empty(t, e.results)
		e.Count(3, Vote{Incarnation: 1, Round: 1, Term: 3})
		require.EqualValues(t, 7, <-e.results)
		require.Empty(t, e.results, "the second caller arrived after round 1 had begun")
		e.Count(4, Vote{Incarnation: 1, Round: 2, Term: 3})
		require.EqualValues(t, 7, <-e.results)
	})
}

func TestFailedRoundDropsProof(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent := newElection(2, 3)
		require.Zero(t, silent.Await(t.Context()))
		require.Zero(t, silent.Epoch())

		deposed := newElection(2, 3)
		deposed.collect()
		deposed.Count(2, Vote{Incarnation: 1, Round: 1, Term: 4})
		require.Len(t, deposed.results, 1)
		require.Zero(t, <-deposed.results)
		require.Zero(t, deposed.Epoch())
	})
}
