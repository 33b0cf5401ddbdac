package remote

import (
	"context"
	"crypto/tls"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// GatewayCertificate is the metadata in which the JSON gateway passes on the common name of its
// client's certificate. The gateway must add it to every call, after the client's own metadata.
const GatewayCertificate = "kvd-gateway-certificate-bin"

// PeerAuthInfo extends the credentials.AuthInfo of a call on the peer port.
//
// Without it, logs name no certificate for the call.
type PeerAuthInfo interface{ TLSState() *tls.ConnectionState }

// Certificate returns the common name of the verified certificate that the sender of a request has
// presented on the client port, the JSON gateway or the peer port. It is only for logs.
func Certificate(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return ""
	}
	switch info := p.AuthInfo.(type) {
	case credentials.TLSInfo:
		return CommonName(&info.State)
	case PeerAuthInfo:
		return CommonName(info.TLSState())
	}
	names := metadata.ValueFromIncomingContext(ctx, GatewayCertificate)
	if p.Addr == nil || p.Addr.Network() != gatewayNetwork || len(names) == 0 {
		return ""
	}
	return names[len(names)-1]
}

// CommonName returns the common name of a connection's verified client certificate. state is nil
// without TLS.
func CommonName(state *tls.ConnectionState) string {
	if state == nil || len(state.VerifiedChains) == 0 || len(state.VerifiedChains[0]) == 0 {
		return ""
	}
	return state.VerifiedChains[0][0].Subject.CommonName
}
