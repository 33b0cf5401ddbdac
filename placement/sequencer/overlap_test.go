package sequencer

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/shard/ownership"
)

// overlapRun checks the order of the revisions that member 3 gets.
type overlapRun struct {
	*lossyRun
	owner       *scenarioMember
	calls       []*waiter
	next, total int64
}

func newOverlapRun(t *testing.T, seed uint64, roundTripMillis int) *overlapRun {
	r := &overlapRun{lossyRun: &lossyRun{scenario: newScenario(t, 3, seed%2 == 0), rng: rand.New(rand.NewPCG(seed, 0))}}
	r.sequencer, r.owner = r.member(1), r.member(3)
	r.do("claim member=1")
	r.do("serve member=1")
	for range roundTripSamples {
		r.begin(1, 0)
		r.do("advance ms=%d", roundTripMillis)
		r.exchange()
	}
	return r
}

func (r *overlapRun) begin(n int64, auth uint64) {
	w, err := r.owner.client.enqueue(MainLane, n, auth, nil)
	require.NoError(r.t, err)
	r.owner.client.overlap()
	r.calls = append(r.calls, w)
}

func (r *overlapRun) exchange() {
	r.do("deliver member=%d", r.sequencer.id)
	r.serveParked()
	r.do("deliver member=3")
	for ; len(r.calls) > 0 && len(r.calls[0].done) > 0; r.calls = r.calls[1:] {
		w := r.calls[0]
		o := <-w.done
		if w.auth != 0 {
			require.ErrorIs(r.t, o.err, ownership.ErrOldAuth)
			continue
		}
		require.NoError(r.t, o.err)
		require.GreaterOrEqual(r.t, o.grant.First, r.next, "a later call got smaller revisions")
		r.next, r.total = o.grant.First+w.n, r.total+w.n
	}
}

func (r *overlapRun) replaceSequencer(by *scenarioMember, planned bool) {
	if planned {
		r.do("release member=%d", r.sequencer.id)
	}
	r.do("claim member=%d", by.id)
	r.do("advance ms=1000")
	r.do("serve member=%d", by.id)
	r.sequencer = by
}

func TestRequestsOverlapOnlyOnLongLinks(t *testing.T) {
	for _, c := range []struct{ millis, messages int }{{10, ownership.MaxOverlap}, {1, 1}} {
		r := newOverlapRun(t, 0, c.millis)
		// The requests must also keep their order while they wait for a round and the window.
		r.do("votes off")
		r.begin(2*scenarioWindow, 0)
		for range 19 {
			r.begin(1, 0)
		}
		require.Len(t, r.sequencer.wire, c.messages)
		r.exchange()
		require.Len(t, r.calls, 20-c.messages)
		release, _ := r.sequencer.seq.Close()
		require.Len(t, release.Answers, c.messages)
	}
}

func TestResponseOfFailedSequencerDoesNotFollowItsSuccessors(t *testing.T) {
	r := newOverlapRun(t, 0, 10)
	r.begin(1, 0)
	r.begin(1, 0)
	r.do("deliver member=1")
	r.do("drop member=3 one")
	r.replaceSequencer(r.member(2), false)
	r.exchange()
	require.Empty(t, r.calls)
}

func TestOverlappingRequestsStayOrderedAndDenseOnLossyNetwork(t *testing.T) {
	deepest := 0
	for seed := range uint64(40) {
		r, planned := newOverlapRun(t, seed, 10), seed%3 != 0
		first := r.next - r.total
		for range 500 {
			r.do("advance ms=5")
			m := r.members[r.rng.IntN(len(r.members))]
			switch p := r.rng.IntN(100); {
			case p < 20:
				r.begin(1+r.rng.Int64N(40), r.rng.Uint64N(10)/9)
			case p < 85 && len(m.wire) > 0:
				i := r.rng.IntN(len(m.wire))
				m.wire[0], m.wire[i] = m.wire[i], m.wire[0]
				r.do("%s member=%d one", []string{"deliver", "deliver", "duplicate", "drop"}[r.rng.IntN(4)], m.id)
			case p < 85:
			case p < 90:
				r.do("timer member=3")
			case p < 91:
				r.owner.client.PeerDown(r.sequencer.id)
			case p < 99:
				r.exchange()
			default:
				r.replaceSequencer(m, planned)
			}
			deepest = max(deepest, 1+len(r.owner.client.mu.lanes[MainLane].behind))
		}
		for tries := 0; len(r.calls) > 0; tries++ {
			require.Less(t, tries, 100, "seed %d", seed)
			r.do("timer member=3")
			r.exchange()
		}
		require.False(t, r.owner.client.mu.lanes[MainLane].busy)
		if planned {
			require.Equal(t, first+r.total, r.current()+1, "seed %d", seed)
		}
	}
	require.Equal(t, ownership.MaxOverlap, deepest)
}
