package peer

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// Ask creates a gRPC connection to the peer port at url, for a process that is not a member yet.
// Only the methods in Config.Open are served on it. clientTLS is used for https and unixs URLs. The
// caller must close the connection.
func Ask(url string, clientTLS *tls.Config) (*grpc.ClientConn, error) {
	if _, _, _, err := parseURL(url, clientTLS != nil); err != nil {
		return nil, err
	}
	c, err := grpc.NewClient("passthrough:///"+url,
		// Disable gRPC's own TLS, because dialURL sets up TLS itself. Connections between members
		// work the same way.
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return dialURL(ctx, url, netip.Addr{}, clientTLS)
		}),
		grpc.WithNoProxy(),
	)
	if err != nil {
		return nil, fmt.Errorf("peer: gRPC client of %s: %w", url, err)
	}
	return c, nil
}
