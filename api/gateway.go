package api

import (
	"context"
	"fmt"
	"math"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/api/gateway"
)

// gatewayBuffer is the buffer size, in each direction, of the in-memory connection between the JSON
// gateway and the gRPC server.
const gatewayBuffer = 32 << 10

// ownGateway is the JSON gateway of this member. It calls the gRPC server over an in-memory
// connection, so JSON requests pass the same checks and counters as all others.
type ownGateway struct {
	*gateway.Gateway
	conn *grpc.ClientConn
	pipe *bufconn.Listener
}

// gatewayCodec is the codec of the gateway's calls. It copies keys and values less often than
// gRPC's default codec.
type gatewayCodec struct{ codec.Codec }

// Name implements encoding.CodecV2. A name would change the content type, which the gateway passes
// on to its clients in a header.
func (gatewayCodec) Name() string { return "" }

// newGateway returns a gateway for messages of up to maxMessage bytes.
func newGateway(maxMessage int, options []grpc.DialOption) (*ownGateway, error) {
	g := &ownGateway{pipe: bufconn.Listen(gatewayBuffer)}
	var err error
	g.conn, err = grpc.NewClient("passthrough:///gateway", append(options,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return g.pipe.DialContext(ctx) }),
		grpc.WithNoProxy(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32), grpc.MaxCallSendMsgSize(math.MaxInt32), grpc.ForceCodecV2(gatewayCodec{})),
	)...)
	if err != nil {
		return nil, fmt.Errorf("api: JSON gateway: %w", err)
	}
	if g.Gateway, err = gateway.New(g.conn, maxMessage); err != nil {
		_ = g.conn.Close()
		return nil, fmt.Errorf("api: %w", err)
	}
	return g, nil
}

// close closes the JSON gateway's connection to the gRPC server, which ends its calls.
func (g *ownGateway) close() {
	// The errors can be ignored: Close fails only if it is called twice.
	_ = g.conn.Close()
	_ = g.pipe.Close()
}
