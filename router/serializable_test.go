package router

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/reqctx"
)

// behindFloor returns a member whose replicas are known to be complete only up to the first of two
// writes.
func behindFloor(t *testing.T) (*world, *fakeMember) {
	w := newWorld(t, 2, "m")
	put(t, w.member(1).router, "a", "v")
	w.member(2).appliedRevision = w.rev
	put(t, w.member(1).router, "b", "v")
	return w, w.member(2)
}

func listAtFloor(t *testing.T, m *fakeMember, floor int64) *pb.RangeResponse {
	t.Helper()
	all := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte{0}, Serializable: true}
	got, err := m.router.Range(reqctx.WithRevisionFloor(t.Context(), floor), all)
	require.NoError(t, err)
	return got
}

func TestSerializableReadAsksOwnersOnlyBelowItsFloor(t *testing.T) {
	w, gateway := behindFloor(t)
	require.Len(t, listAtFloor(t, gateway, w.rev-1).Kvs, 1)
	require.Zero(t, w.resolves.Load())
	for range 2 {
		got := listAtFloor(t, gateway, w.rev)
		require.Len(t, got.Kvs, 2)
		require.Equal(t, w.rev, got.Header.Revision)
		require.EqualValues(t, 2, w.resolves.Load(), "one query per shard, for the first read only")
	}
}

func TestSerializableReadGoesBelowItsFloorOnlyIfOwnerDoesNotRespond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, gateway := behindFloor(t)
		hold := make(chan struct{})
		w.shards[100].hold = hold
		began := time.Now()
		got := listAtFloor(t, gateway, w.rev)
		require.Equal(t, w.rev-1, got.Header.Revision)
		require.Len(t, got.Kvs, 1)
		require.InDelta(t, catchUpTimeout, time.Since(began), float64(2*catchUpRetry))

		time.AfterFunc(catchUpTimeout/2, func() { close(hold) }) // like a failover
		require.Len(t, listAtFloor(t, gateway, w.rev).Kvs, 2)
	})
}

func TestSerializableReadWaitsOnlyBrieflyWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, gateway := behindFloor(t)
		gateway.setDown(1, true)
		began := time.Now()
		require.Equal(t, w.rev-1, listAtFloor(t, gateway, w.rev).Header.Revision)
		require.Less(t, time.Since(began), 2*briefCatchUpTimeout)
	})
}
