package gateway

import (
	"bytes"
	"encoding/json"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// setSomeFields sets random fields of m. It finds them by reflection, so that the test notices a
// field that etcd adds.
func setSomeFields(t *testing.T, r *rand.Rand, m protoreflect.Message) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		switch f := fields.Get(i); {
		case r.IntN(3) == 0:
		case f.IsList():
			for range r.IntN(3) {
				setSomeFields(t, r, m.Mutable(f).List().AppendMutable().Message())
			}
		case f.Kind() == protoreflect.MessageKind:
			setSomeFields(t, r, m.Mutable(f).Message())
		case f.Kind() == protoreflect.BytesKind:
			m.Set(f, protoreflect.ValueOf([]byte("\xff\xfe\"\x00text")[:r.IntN(9)]))
		case f.Kind() == protoreflect.BoolKind:
			m.Set(f, protoreflect.ValueOf(true))
		case f.Kind() == protoreflect.Int64Kind:
			m.Set(f, protoreflect.ValueOf([]int64{math.MinInt64, 1, r.Int64()}[r.IntN(3)]))
		default:
			require.Equal(t, protoreflect.Uint64Kind, f.Kind())
			m.Set(f, protoreflect.ValueOf(r.Uint64()))
		}
	}
}

func TestLargeRangesAreEncodedLikeSmallOnes(t *testing.T) {
	standard := &runtime.JSONPb{MarshalOptions: protojson.MarshalOptions{UseProtoNames: true}}
	r := rand.New(rand.NewPCG(1, 2))
	compact := func(m runtime.Marshaler, resp *pb.RangeResponse) string {
		text, err := m.Marshal(resp)
		require.NoError(t, err)
		var b bytes.Buffer // protojson adds spaces in some builds
		require.NoError(t, json.Compact(&b, text))
		return b.String()
	}
	for range 200 {
		resp := &pb.RangeResponse{}
		setSomeFields(t, r, resp.ProtoReflect())
		resp.Kvs = append(resp.Kvs, &mvccpb.KeyValue{Value: bytes.Repeat([]byte("value"), largeMessage+r.IntN(3))})
		require.Equal(t, compact(standard, resp), compact(largeJSON{standard}, resp))
	}
}
