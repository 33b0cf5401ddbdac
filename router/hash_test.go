package router

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// HashKV must wait while a shard's key range differs from the range map during a split or merge,
// because the checksum would omit keys or count them twice.
func TestHashKVWaitsUntilRangeMapReflectsSplitOrMerge(t *testing.T) {
	for _, change := range []string{"split", "merge"} {
		t.Run(change, func(t *testing.T) {
			w := newWorld(t, 2, "m")
			r := w.member(2).router
			for _, key := range []string{"a", "g", "x"} {
				put(t, r, key, key)
			}
			want, err := r.HashKV(t.Context(), 0)
			require.NoError(t, err)

			if change == "split" {
				w.split("f")
			} else {
				w.edit(100, func(s *fakeShard) {
					s.desc = &kvdpb.Descriptor{Shard: 100, Start: keyspace.Min(), End: keyspace.Max(), Generation: 2, Replicas: s.desc.Replicas}
				})
			}
			r.cfg.RequestTimeout = 50 * time.Millisecond
			_, err = r.HashKV(t.Context(), 0)
			requireStatus(t, rpctypes.ErrGRPCTimeout, err)

			if change == "merge" {
				w.edit(101, func(*fakeShard) { delete(w.shards, 101) })
			}
			w.publish()
			r.cfg.RequestTimeout = time.Minute
			got, err := r.HashKV(t.Context(), 0)
			require.NoError(t, err)
			require.Equal(t, want, got)
		})
	}
}

func (closedView) StateHash(context.Context, keyspace.Span, int64) (uint32, error) {
	return 0, ErrStaleView
}

func TestHashKVRetriesOnlyUnfinishedShards(t *testing.T) {
	m := newWorld(t, 1, "f", "m").member(1)
	for _, key := range []string{"a", "g", "x"} {
		put(t, m.router, key, key)
	}
	want, err := m.router.HashKV(t.Context(), 0)
	require.NoError(t, err)
	m.views, m.closesAt = 0, 3
	got, err := m.router.HashKV(t.Context(), 0)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.EqualValues(t, 4, m.views)
}
