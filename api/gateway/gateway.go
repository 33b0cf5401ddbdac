package gateway

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"strings"

	"github.com/gorilla/websocket"
	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	etcdgw "go.etcd.io/etcd/api/v3/etcdserverpb/gw"
	electiongw "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb/gw"
	lockgw "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb/gw"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/reqctx"
)

// Factor is how much larger a request may be in JSON than in protobuf. Base64 adds a third to keys
// and values, and field names add to small operations.
const Factor = 2

// Gateway is the HTTP handler that translates JSON requests for paths below /v3/ into gRPC calls.
type Gateway struct {
	mux *runtime.ServeMux
	// maxJSON limits the size of a JSON request. The limit is needed because requests are read
	// before the client is authenticated.
	maxJSON int64
}

// New returns a gateway that forwards messages of up to maxMessage bytes to conn. The caller closes
// conn.
func New(conn *grpc.ClientConn, maxMessage int) (*Gateway, error) {
	g := &Gateway{maxJSON: Factor * int64(maxMessage)}
	// Use etcd's settings: field names are those of the .proto files, and unknown fields are
	// ignored. As usual in protobuf JSON, 64-bit numbers are strings and bytes are base64.
	marshaler := largeJSON{&runtime.JSONPb{
		MarshalOptions:   protojson.MarshalOptions{UseProtoNames: true},
		UnmarshalOptions: protojson.UnmarshalOptions{DiscardUnknown: true},
	}}
	g.mux = runtime.NewServeMux(
		runtime.WithMarshalerOption(runtime.MIMEWildcard, lineJSON{boundedJSON{&runtime.HTTPBodyMarshaler{Marshaler: marshaler}}}),
		runtime.WithIncomingHeaderMatcher(metadataKey),
		runtime.WithForwardResponseOption(marshaler.writeLargeRange),
		runtime.WithForwardResponseRewriter(omitLargeRange),
		runtime.WithMetadata(func(ctx context.Context, r *http.Request) metadata.MD {
			added, _ := metadata.FromOutgoingContext(ctx) // by an enclosing HTTP handler
			return metadata.Join(added, metadata.Pairs(reqctx.GatewayCertificate, reqctx.CommonName(r.TLS)))
		}),
		runtime.WithErrorHandler(func(ctx context.Context, mux *runtime.ServeMux, m runtime.Marshaler, w http.ResponseWriter, r *http.Request, err error) {
			runtime.DefaultHTTPErrorHandler(ctx, mux, m, w, r, causeOf(ctx, err))
		}),
		runtime.WithStreamErrorHandler(func(ctx context.Context, err error) *status.Status {
			return runtime.DefaultStreamErrorHandler(ctx, causeOf(ctx, err))
		}),
	)
	for _, register := range []func(context.Context, *runtime.ServeMux, *grpc.ClientConn) error{
		etcdgw.RegisterKVHandler, etcdgw.RegisterWatchHandler, etcdgw.RegisterLeaseHandler, etcdgw.RegisterClusterHandler,
		etcdgw.RegisterMaintenanceHandler, etcdgw.RegisterAuthHandler, lockgw.RegisterLockHandler, electiongw.RegisterElectionHandler,
		registerOwn,
	} {
		if err := register(context.Background(), g.mux, conn); err != nil {
			return nil, fmt.Errorf("JSON gateway: %w", err)
		}
	}
	return g, nil
}

// metadataKey returns the gRPC metadata key for an HTTP header, and whether to forward the header.
// As in etcd, Grpc-Metadata-NAME becomes NAME. Keys that start with "kvd-" are dropped, because the
// server trusts that the gateway has set them.
func metadataKey(header string) (string, bool) {
	key, ok := runtime.LegacyHeaderMatcher(header)
	return key, ok && !strings.HasPrefix(strings.ToLower(key), "kvd-")
}

// ServeHTTP serves a JSON request, or a call over a WebSocket if the client requests an upgrade.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if websocket.IsWebSocketUpgrade(r) {
		g.serveWebsocket(w, r)
		return
	}
	g.serveJSON(w, r)
}

// streams lists the paths whose request bodies may hold any number of messages.
var streams = map[string]bool{"/v3/watch": true, "/v3/lease/keepalive": true}

// zeroTimeout matches the values of Grpc-Timeout that mean "no timeout" to etcd's gateway.
var zeroTimeout = regexp.MustCompile(`^0+[HMSmun]$`)

func (g *Gateway) serveJSON(w http.ResponseWriter, r *http.Request) {
	if zeroTimeout.MatchString(r.Header.Get("Grpc-Timeout")) {
		r.Header.Del("Grpc-Timeout")
	}
	announced := r.ContentLength
	if streams[r.URL.Path] && r.ProtoMajor == 1 && announced > 0 && announced <= g.maxJSON {
		if err := readAhead(r); err != nil {
			_, out := runtime.MarshalerForRequest(g.mux, r)
			runtime.HTTPError(r.Context(), g.mux, out, w, r, err)
			return
		}
	}
	r, end := boundBody(r, g.maxJSON)
	defer end()
	if announced > g.maxJSON && !streams[r.URL.Path] {
		// Reject the request without reading its body.
		_, out := runtime.MarshalerForRequest(g.mux, r)
		runtime.HTTPError(r.Context(), g.mux, out, w, r, jsonTooLarge(g.maxJSON))
		return
	}
	g.mux.ServeHTTP(w, r)
}

// lineJSON is a marshaler that includes the final newline in each message of a stream. A separate
// write would send the newline of a large message as an HTTP chunk of its own, and some clients
// parse every chunk as JSON.
type lineJSON struct{ runtime.Marshaler }

// Marshal implements runtime.Marshaler.
func (m lineJSON) Marshal(v any) ([]byte, error) {
	text, err := m.Marshaler.Marshal(v)
	if _, unary := v.(proto.Message); unary || err != nil {
		return text, err
	}
	// A stream wraps each message in a map, with the key "result" or "error".
	return append(text, '\n'), nil
}

// Delimiter implements runtime.Delimited.
func (lineJSON) Delimiter() []byte { return nil }
