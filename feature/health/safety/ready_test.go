package safety

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// laggingTenants reports the stored error from Lacks.
type laggingTenants struct {
	Tenants
	lacks atomic.Pointer[error]
}

func (l *laggingTenants) Lacks() error { return *l.lacks.Load() }

func TestMemberBecomesReadyForGoodOnlyByCatchingUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var response atomic.Pointer[kvdpb.ReachedResponse]
		peer := func(ctx context.Context, _ any) (proto.Message, error) {
			if r := response.Load(); r != nil {
				return r, nil
			}
			<-ctx.Done()
			return nil, ctx.Err()
		}
		s, tenants, behind := newTestSafety(map[uint64]testutil.ConnFunc{2: peer, 3: peer}, nil), &laggingTenants{}, errors.New("behind")
		s.cfg.Tenants = tenants
		tenants.lacks.Store(&behind)
		go s.BecomeReady(t.Context())
		for _, step := range []struct {
			when  string
			lacks error
			peers *kvdpb.ReachedResponse
			ready bool
		}{
			{"no peer responds", behind, nil, false},
			{"no peer is ready either", behind, &kvdpb.ReachedResponse{}, true},
			{"the peers have become ready", behind, &kvdpb.ReachedResponse{Ready: true}, false},
			{"the lagging group has no quorum", replication.ErrNoQuorum, nil, true},
			{"its quorum has returned", behind, nil, false},
			{"the member has caught up", nil, nil, true},
			{"it lags again later", behind, nil, true},
		} {
			tenants.lacks.Store(&step.lacks)
			response.Store(step.peers)
			time.Sleep(time.Minute)
			require.Equal(t, step.ready, s.Ready() == nil, step.when)
		}
	})
}

func TestOldestMemberIsTheLastResortAlsoAfterItsStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var peersReady, copying atomic.Bool
		peer := func(context.Context, any) (proto.Message, error) {
			return &kvdpb.ReachedResponse{Ready: peersReady.Load()}, nil
		}
		s := newTestSafety(map[uint64]testutil.ConnFunc{2: peer, 3: peer}, nil)
		s.cfg.MissingTenants = func(_, _ bool) error {
			if copying.Load() {
				return errors.New("a copy is running")
			}
			return nil
		}
		s.BecomeReady(t.Context())
		go s.WatchLastResort(t.Context())
		copying.Store(true)
		time.Sleep(lastResortAfter / 2)
		require.Error(t, s.Ready(), "the other members may still become ready")
		time.Sleep(lastResortAfter)
		require.NoError(t, s.Ready())
		require.Error(t, s.CaughtUp())
		peersReady.Store(true)
		time.Sleep(2 * lastResortEvery)
		require.Error(t, s.Ready())
	})
}
