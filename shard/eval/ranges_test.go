package eval

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

type collectingSink []*mvccpb.KeyValue

func (s *collectingSink) Add(kv *mvccpb.KeyValue) { *s = append(*s, proto.CloneOf(kv)) }

func TestSinkGetsExactlyTheKeysOfTheResponse(t *testing.T) {
	h := newHistory()
	for _, key := range []string{"c", "a", "e", "b", "d", "a"} {
		mustPut(t, h, put(key, "value of "+key))
	}
	rapid.Check(t, func(r *rapid.T) {
		req := &pb.RangeRequest{
			Key: []byte("a"), RangeEnd: []byte(rapid.SampledFrom([]string{"a", "c", "z"}).Draw(r, "end")),
			Limit: rapid.Int64Range(-1, 6).Draw(r, "limit"), KeysOnly: rapid.Bool().Draw(r, "keys only"),
			SortOrder:      pb.RangeRequest_SortOrder(rapid.Int32Range(0, 2).Draw(r, "order")),
			MinModRevision: rapid.SampledFrom([]int64{0, 4}).Draw(r, "minimum revision"),
		}
		require.True(r, Streams(req))
		want, err := Range(t.Context(), h, req, 0)
		require.NoError(r, err)
		var sink collectingSink
		got, err := RangeTo(t.Context(), h, req, 0, &sink)
		require.NoError(r, err)
		require.Empty(r, got.Kvs)
		got.Kvs = sink
		require.True(r, proto.Equal(want, got), "want %v, got %v", want, got)
	})
}
