package load

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestClosedLoopLoadWaitsForResponsesButFixedRateLoadDoesNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var loop, rate Recorder
		slow := func(r *Recorder) error {
			began := time.Now()
			time.Sleep(30 * time.Millisecond)
			return r.Done(began, nil)
		}
		g := New(t.Context())
		g.Loop(2, 10*time.Millisecond, func(_, _ int) error { return slow(&loop) })
		g.Rate(10*time.Millisecond, func(int) error { return slow(&rate) })
		time.Sleep(95 * time.Millisecond)
		require.NoError(t, g.Stop())
		require.Len(t, rate.Take(), 9)
		took := loop.Take()
		require.Len(t, took, 6)
		require.Equal(t, 30*time.Millisecond, took.Quantile(1))
		require.Empty(t, loop.Take())
	})
}

func TestLoadGeneratorIgnoresErrorsAfterItsContextIsCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		g := New(ctx)
		g.Loop(1, 0, func(_, n int) error {
			if n == 2*maxErrors {
				cancel()
			}
			return errors.ErrUnsupported
		})
		<-ctx.Done()
		require.ErrorContains(t, g.Stop(), "40 requests failed")
		require.ErrorIs(t, g.Stop(), errors.ErrUnsupported)
	})
}

func TestWatchCheckDetectsMissingExtraAndWrongEvents(t *testing.T) {
	acked := []write{{revision: 2, events: "a"}, {revision: 4, events: "b"}}
	compare := func(exclusive bool, seen ...write) error {
		w := &watch{done: make(chan struct{})}
		w.mu.seen = seen
		close(w.done)
		_, err := w.compare(t.Context(), acked, exclusive)
		return err
	}
	require.NoError(t, compare(true, acked...))
	require.NoError(t, compare(false, acked[0], write{revision: 3}, acked[1]))
	require.ErrorContains(t, compare(true, acked[0], write{revision: 3}, acked[1]), "revision 3 was never acknowledged")
	require.ErrorContains(t, compare(false, acked[1]), "revision 2 is missing")
	require.ErrorContains(t, compare(false, acked[0]), "revision 4 is missing")
	require.ErrorContains(t, compare(false, acked[0], write{revision: 4, events: "c"}), `revision 4 has the events "c"`)
}
