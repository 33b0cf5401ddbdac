package watch

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

// After a restore, only the compaction tells a resumed watch that the keys have changed.
func TestWatchBelowCompactionIsCanceledWhileSequencerIsUnreachable(t *testing.T) {
	h := newTestHub(Config{Stores: noStores{}, Resolver: &benchResolver{}, Revisions: &lostSequencer{}, Compacted: func() int64 { return 100 }})
	defer h.Close()
	s := h.NewStream()
	defer s.Close()
	require.NoError(t, s.Create(t.Context(), createRequest(1, "a", "", 99)))
	canceled := errors.New("canceled")
	require.ErrorIs(t, s.Run(t.Context(), func(r *Response) error {
		if !r.Canceled {
			return nil
		}
		require.EqualValues(t, 100, r.CompactRevision)
		return canceled
	}), canceled)
}
