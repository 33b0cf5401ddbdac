package safety

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestSafeToStopFindsTheHungDiskOfAnIdleMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var writes atomic.Int64
		responds := make(chan struct{})
		idle := newTestSafety(nil, nil)
		idle.cfg.TryDisk = func() { writes.Add(1); <-responds }
		m4 := func(ctx context.Context, req any) (proto.Message, error) {
			return idle.Reached(ctx, &kvdpb.ReachedRequest{TryDisk: req.(*kvdpb.ReachedRequest).TryDisk})
		}
		s := newTestSafety(map[uint64]testutil.ConnFunc{2: passesTrial, 3: passesTrial, 4: m4}, ownedByM2)
		stop := func(member string) *kvdpb.SafeToStopResponse {
			r, err := s.SafeToStop(t.Context(), &kvdpb.SafeToStopRequest{Members: []string{member}})
			require.NoError(t, err)
			return r
		}
		infos, _, _ := s.cfg.Shards(t.Context())
		s.LookAt(t.Context(), infos, Depth{Tenants: true, Routes: true})
		require.Zero(t, writes.Load(), "a status writes nothing")

		require.Contains(t, stop("m2").Why, "m4 has a slow disk")
		require.True(t, stop("m4").Safe)
		require.EqualValues(t, 1, writes.Load())

		close(responds)
		require.True(t, stop("m2").Safe)
	})
}
