package watch

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

const backfillPuts = 1000

// resume watches the first shard from a revision, and checks that every later revision arrives.
func resume(t *testing.T, w *world, from int64) {
	st := w.stream(fmt.Sprint(len(w.streams)))
	defer st.s.Close()
	require.NoError(t, st.s.Create(t.Context(), createRequest(1, "00/", "000", from)))
	w.dispatch()
	for _, r := range st.got {
		for _, ev := range r.Events() {
			require.Equal(t, from, ev.Kv.ModRevision)
			from++
		}
	}
	require.Equal(t, w.rev+1, from)
}

func worldForBackfill(t *testing.T, cfg Config) (*world, *segment) {
	w := worldWithHistory(t, cfg, backfillPuts, 100, func(int) int { return 0 })
	return w, w.hub.local(1).mu.segments[0]
}

func TestResumingWatchesShareHistoryInMemory(t *testing.T) {
	w, s := worldForBackfill(t, Config{WindowBytes: 10 << 10})
	resume(t, w, 2)
	require.Empty(t, s.contents().entries, "one watch loads nothing")
	for i := range int64(20) {
		resume(t, w, 2+i*37%100)
	}
	w.onRead = func() { t.Error("history is still read from disk") }
	resume(t, w, 100)
}

func TestBackfillStaysWithinRingBuffer(t *testing.T) {
	w, s := worldForBackfill(t, Config{RingBytes: 2 << 20})
	for range 20 {
		resume(t, w, 2)
	}
	require.NotEmpty(t, s.contents().entries)
	require.LessOrEqual(t, int64(s.mu.bytes), w.hub.ringLimit.Load())
	require.Zero(t, s.backfill.step)
}

func TestBackfillIgnoresStoreThatLags(t *testing.T) {
	w, _ := worldForBackfill(t, Config{})
	w.closeReplica(1)
	w.openReplica(1, backfillPuts/2)
	s := w.hub.local(1).mu.segments[0]
	s.mu.resolved, s.mu.inherited, s.mu.floor = w.rev, w.rev, w.rev // as after a feed that was ahead
	for range 20 {
		_, _, err := w.hub.readSegment(t.Context(), s, historyQuery{span: s.span, from: 2, to: w.rev, maxBytes: 1 << 20})
		require.NoError(t, err)
	}
	w.apply(1, backfillPuts)
	resume(t, w, 2)
}

func TestBackfillLeavesNoGapIfRingBufferMovesDuringRead(t *testing.T) {
	w, s := worldForBackfill(t, Config{})
	s.jump(w.rev + 1)
	require.False(t, s.prepend(nil, 0, 2, w.rev, 1<<20))
}
