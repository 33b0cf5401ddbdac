package watch

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/shard/ownership"
)

// remoteSequencer is on another member. Its revision is the number of requests so far.
type remoteSequencer struct {
	requests int64
	auth     uint64
}

func (*remoteSequencer) TryCurrent() (ownership.Grant, bool) { return ownership.Grant{}, false }

func (r *remoteSequencer) Current(context.Context) (ownership.Grant, error) {
	r.requests++
	return ownership.Grant{First: r.requests, Reading: ownership.Reading{AuthVersion: r.auth}}, nil
}

func TestBatchSharesSequencerResponseOnlyWhileItIsRecent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &remoteSequencer{auth: 1}
		h := newTestHub(Config{Stores: noStores{}, Resolver: &benchResolver{}, Revisions: r})
		defer h.Close()
		s := h.NewStream()
		create := func() error { return s.Create(t.Context(), createRequest(0, "a", "", 0)) }
		requireRequests := func(want int64, why string) {
			require.NoError(t, create())
			require.Equal(t, want, r.requests, why)
		}
		require.NoError(t, s.Batch(func() error {
			require.ErrorIs(t, create(), ownership.ErrOldAuth)
			r.auth = 0
			requireRequests(2, "the auth version was outdated")
			requireRequests(2, "the response is shared")

			const full = 1 << 40
			s.cost.Add(full)
			go func() {
				synctest.Wait()
				s.cost.Add(-full)
				s.drainedc <- struct{}{}
			}()
			requireRequests(3, "the batch has waited for the client")
			return nil
		}))
		requireRequests(4, "the batch has ended")
		requireRequests(5, "there is no batch")
	})
}
