package gateway

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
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

// serveRange passes a range request through a gateway whose gRPC calls return resp.
func serveRange(t *testing.T, w http.ResponseWriter, resp *pb.RangeResponse) {
	conn, err := grpc.NewClient("passthrough:///unused", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithUnaryInterceptor(func(_ context.Context, _ string, _, reply any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
			proto.Merge(reply.(proto.Message), resp)
			return nil
		}))
	require.NoError(t, err)
	defer func() { require.NoError(t, conn.Close()) }()
	g, err := New(conn, 1<<20)
	require.NoError(t, err)
	g.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/v3/kv/range", strings.NewReader("{}")))
}

func TestLargeRangesAreEncodedLikeSmallOnes(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	compact := func(text []byte) string {
		var b bytes.Buffer // protojson adds spaces in some builds
		require.NoError(t, json.Compact(&b, text))
		return b.String()
	}
	for range 200 {
		resp := &pb.RangeResponse{}
		setSomeFields(t, r, resp.ProtoReflect())
		resp.Kvs = append(resp.Kvs, &mvccpb.KeyValue{Value: bytes.Repeat([]byte("value"), r.IntN(largeMessage))})
		setSomeFields(t, r, resp.ProtoReflect())
		want, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(resp)
		require.NoError(t, err)
		w := httptest.NewRecorder()
		serveRange(t, w, resp)
		require.Equal(t, compact(want), compact(w.Body.Bytes()))
		require.Equal(t, "application/json", w.Header().Get("Content-Type"))
	}
}

// goneClient is a ResponseWriter that fails all writes, and counts their bytes.
type goneClient struct {
	http.ResponseWriter
	bytes int
}

func (c *goneClient) Write(p []byte) (int, error) {
	c.bytes += len(p)
	return 0, io.ErrClosedPipe
}

func TestLargeRangeIsWrittenInPartsUntilAWriteFails(t *testing.T) {
	w, kv := &goneClient{ResponseWriter: httptest.NewRecorder()}, &mvccpb.KeyValue{Value: make([]byte, 1<<20)}
	serveRange(t, w, &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{kv, kv}})
	require.InDelta(t, flushBytes, w.bytes, 2*chunkBytes)
}
