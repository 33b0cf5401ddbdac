package router

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/shard"
)

// A replica may read a request after it has responded, for example to finish a write whose client
// has timed out. The router must therefore neither clear a request nor use it for another attempt.
func TestRouterDoesNotReuseRequestAfterReplicaResponds(t *testing.T) {
	w := newWorld(t, 1)
	var kept []*shard.Request
	w.mu.Lock()
	w.shards[100].fail = func(_ uint64, req *shard.Request) error {
		if kept = append(kept, req); len(kept) == 1 {
			return shard.ErrSpanMoving
		}
		return nil
	}
	w.mu.Unlock()
	for _, key := range []string{"retried", "next"} {
		_, err := w.member(1).router.Put(t.Context(), &pb.PutRequest{Key: []byte(key)})
		require.NoError(t, err)
	}
	require.Len(t, kept, 3)
	require.NotSame(t, kept[0], kept[1])
	for i, key := range []string{"retried", "retried", "next"} {
		require.NotNil(t, kept[i].Ctx)
		require.Equal(t, key, string(kept[i].Put.GetKey()))
	}
}
