package wire

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

func TestRangeEncoderWritesTheSameBytesAsTheLibrary(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	sizes := [][]int{nil, {0}, {0, 1, 127, 128}, {maxChunk, 3, maxPooled, 0, 3 * maxChunk}}
	for size := minChunk - 32; size <= minChunk; size++ { // one response ends exactly with its chunk
		sizes = append(sizes, []int{size})
	}
	for _, values := range sizes {
		var e RangeEncoder
		rest := &pb.RangeResponse{Count: int64(len(values)), More: len(values) > 1}
		want := proto.CloneOf(rest)
		for i, size := range values {
			kv := &mvccpb.KeyValue{Key: []byte("k"), Value: bytes.Repeat([]byte{byte(r.Uint32())}, size), ModRevision: 300, Lease: -int64(i)}
			want.Kvs = append(want.Kvs, proto.CloneOf(kv))
			e.Add(kv)
			clear(kv.Value) // the encoder has only borrowed it
		}
		encoded, err := proto.Marshal(want)
		require.NoError(t, err)
		got := e.Finish(rest)
		require.NotNil(t, got)
		require.True(t, bytes.Equal(encoded, got.Materialize()), "values of %v bytes", values)
		got.Free()
	}
}
