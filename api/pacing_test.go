package api

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/bulk"
	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/internal/room"
)

func TestOnlyLargeRequestsArePaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rate := bulk.NewRate(func() {})
		s := &kvServer{router: longLists{newFakeRouter()}, room: room.New(128 << 20).Share(), tenant: true, bulk: rate.Bucket()}
		for range 10 {
			s.bulk.Charge(1)
			rate.Adjust(true, true)
		}
		list := func(ctx context.Context, keys int64) (time.Duration, error) {
			began := time.Now()
			res, held, err := s.route(ctx, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b"), Limit: keys}, nil)
			if held != nil {
				require.Len(t, res.Message.(*pb.RangeResponse).Kvs, int(keys))
				held.Release()
			}
			return time.Since(began), err
		}
		s.bulk.Charge(1 << 30)
		took, err := list(t.Context(), 0)
		require.NoError(t, err)
		require.Zero(t, took, "a small response")

		soon, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = list(soon, 8)
		require.ErrorContains(t, err, "deadline exceeded")
		_, _, err = s.route(soon, &pb.PutRequest{}, make([]byte, bulkMessage))
		require.ErrorContains(t, err, "deadline exceeded")

		took, err = list(t.Context(), 8)
		require.NoError(t, err)
		require.Greater(t, took, time.Second, "a large response")
		require.Zero(t, s.room.Stats().Bytes)
		pause.For(t.Context(), time.Minute) // let the timers expire
	})
}
