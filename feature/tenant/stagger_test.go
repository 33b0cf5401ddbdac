package tenant

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestStuckTenantProposalDelaysLaterProposalsOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStagger()
		wait := func(want time.Duration) func() {
			t.Helper()
			start := time.Now()
			done, err := s.wait(t.Context())
			require.NoError(t, err)
			require.Equal(t, want, time.Since(start))
			return done
		}
		time.AfterFunc(maxStagger/10, wait(0))
		stuck := wait(maxStagger / 10)
		wait(maxStagger)

		// The stuck caller finishes late. That must not release the slot that the next caller now
		// holds.
		stuck()
		ctx, cancel := context.WithTimeout(t.Context(), maxStagger/2)
		defer cancel()
		_, err := s.wait(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		wait(maxStagger / 2)()
	})
}

// A restore whose client has stalled must not keep the host from stopping.
func TestDeletionDoesNotWaitForAStalledRestoreAtShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newSupervisor(&Config{})
		l := newLocalMember(k, &kvdpb.Tenant{Number: 1}, 2)
		require.True(t, l.writing.TryAcquire(1))
		time.AfterFunc(time.Second, k.cancel)
		require.ErrorIs(t, l.deleteData(), context.Canceled)
	})
}
