package sequencer

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
)

// do runs one command of the scenario language.
func (s *scenario) do(format string, args ...any) {
	words := strings.Fields(fmt.Sprintf(format, args...))
	d := &datadriven.TestData{Cmd: words[0]}
	for _, word := range words[1:] {
		key, value, _ := strings.Cut(word, "=")
		d.CmdArgs = append(d.CmdArgs, datadriven.CmdArg{Key: key, Vals: []string{value}})
	}
	s.run(d)
}

// lossyRun checks the results of callers while frames are lost, repeated and reordered.
type lossyRun struct {
	*scenario
	rng       *rand.Rand
	sequencer *scenarioMember
	// waiting maps each caller to the revision that was current when it began.
	waiting   map[*waiter]int64
	revisions []int64
}

func (r *lossyRun) current() int64 { return r.sequencer.seq.mu.next - 1 }

func (r *lossyRun) call(m *scenarioMember, n int64) {
	current := r.current()
	w, err := m.client.admit(MainLane, n, 0, new(atomic.Bool))
	require.NoError(r.t, err)
	r.waiting[w] = current
}

func (r *lossyRun) check() {
	for w, current := range r.waiting {
		if w.n == 0 && !w.sent.Load() { // a read may still join this call
			current = r.current()
			r.waiting[w] = current
		}
		select {
		case o := <-w.done:
			require.NoError(r.t, o.err)
			require.True(r.t, w.sent.Load())
			require.GreaterOrEqual(r.t, o.grant.First, current, "the response is older than the call")
			require.LessOrEqual(r.t, o.grant.First, r.current())
			for i := range w.n {
				r.revisions = append(r.revisions, o.grant.First+i)
			}
			delete(r.waiting, w)
		default:
		}
	}
}

func (r *lossyRun) serveParked() {
	for _, command := range []string{"extend", "confirm-begin", "confirm-end"} {
		r.do("%s member=%d", command, r.sequencer.id)
	}
}

func (r *lossyRun) step() {
	m := r.members[r.rng.IntN(len(r.members))]
	switch p := r.rng.IntN(100); {
	case p < 25:
		r.call(m, 0)
	case p < 32:
		r.call(m, 1+r.rng.Int64N(3))
	case p < 70 && len(m.wire) > 0:
		i := r.rng.IntN(len(m.wire))
		m.wire[0], m.wire[i] = m.wire[i], m.wire[0]
		r.do("%s member=%d one", []string{"deliver", "deliver", "deliver", "deliver", "duplicate", "drop"}[r.rng.IntN(6)], m.id)
	case p < 85:
		r.do("advance ms=%d", r.rng.IntN(20))
		m.client.advanceReadings()
	case p < 88:
		r.do("timer member=%d", m.id)
	case p < 89:
		m.client.PeerDown(r.sequencer.id)
	case p < 90:
		r.do("probe member=%d name=p", m.id)
	case p < 99:
		r.serveParked()
	case r.rng.IntN(3) == 0:
		r.do("release member=%d", r.sequencer.id)
		r.do("claim member=%d", m.id)
		r.do("serve member=%d", m.id)
		r.sequencer = m
	}
}

func TestLossyNetworkCausesNoStaleReadsOrRevisionGaps(t *testing.T) {
	readings := uint64(0)
	for seed := range uint64(40) {
		r := &lossyRun{scenario: newScenario(t, 3, seed%4 == 0), rng: rand.New(rand.NewPCG(seed, 0)), waiting: map[*waiter]int64{}}
		r.sequencer = r.member(1)
		r.do("claim member=1")
		r.do("serve member=1")
		first := r.current() + 1
		for range 1000 {
			r.step()
			r.check()
		}
		for range 20 {
			r.do("advance ms=%d", time.Second.Milliseconds())
			for _, m := range r.members {
				r.do("timer member=%d", m.id)
				r.do("deliver member=%d", r.sequencer.id)
				r.serveParked()
				r.do("deliver member=%d", m.id)
			}
		}
		r.check()
		require.Empty(t, r.waiting, "seed %d", seed)
		slices.Sort(r.revisions)
		require.Len(t, r.revisions, int(r.current()-first+1), "seed %d", seed)
		for i, revision := range r.revisions {
			require.Equal(t, first+int64(i), revision, "seed %d", seed)
		}
		for _, m := range r.members {
			require.False(t, m.client.mu.lanes[MainLane].busy)
			readings += m.client.mu.readings.count
		}
	}
	require.Greater(t, readings, uint64(200))
}
