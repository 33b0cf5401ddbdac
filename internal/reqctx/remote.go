package reqctx

import (
	"context"
	"crypto/tls"
	"strings"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

const (
	// gatewayName is reported as the address of a JSON gateway client whose real address is
	// unknown.
	gatewayName = "JSON gateway"
	// gatewayNetwork is the network name of the JSON gateway's in-memory connection.
	gatewayNetwork = "bufconn"
)

// RemoteAddress returns the client address of a request. For a request through the JSON gateway,
// that is the HTTP client's address. It returns "" for the member's internal requests.
func RemoteAddress(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	switch {
	case !ok || p.Addr == nil:
		return ""
	case p.Addr.Network() == "unix":
		return "unix socket"
	case p.Addr.Network() != gatewayNetwork:
		return p.Addr.String()
	}
	// Use only the last address in X-Forwarded-For, which the JSON gateway added itself. The
	// earlier addresses come from the client and cannot be trusted.
	meta, _ := metadata.FromIncomingContext(ctx)
	if passed := meta.Get("x-forwarded-for"); len(passed) > 0 {
		all := passed[len(passed)-1]
		return strings.TrimSpace(all[strings.LastIndexByte(all, ',')+1:])
	}
	return gatewayName
}

// Administrator is the gRPC auth info of a connection from the host cluster's root user to a
// tenant. The host cluster attaches it when it forwards such a connection, so a client cannot forge
// it.
type Administrator struct{ Caller }

// AuthType implements credentials.AuthInfo.
func (Administrator) AuthType() string { return "administrator" }

// IsAdministrator reports whether a request comes over an Administrator's connection.
func IsAdministrator(ctx context.Context) bool {
	p, ok := peer.FromContext(ctx)
	if ok {
		_, ok = p.AuthInfo.(Administrator)
	}
	return ok
}

// HiddenFromTenants is shown to a tenant's users in place of text that could reveal a host's file
// paths or buckets.
const HiddenFromTenants = "(visible to host administrators only)"

// Caller identifies a client for the audit log. No permission depends on it.
type Caller struct {
	// User is empty unless the client has authenticated.
	User string
	// Certificate is the common name of the client's verified certificate, if it has one.
	Certificate string
}

type callerKey struct{}

// WithCaller returns a context for which CallerOf returns c.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerOf returns the caller that WithCaller has set. On a connection of an Administrator, it
// returns the identity that the administrator has in the host cluster.
func CallerOf(ctx context.Context) Caller {
	if p, ok := peer.FromContext(ctx); ok {
		if admin, ok := p.AuthInfo.(Administrator); ok {
			return admin.Caller
		}
	}
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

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

// AuditMessage is the log message of every audit log line. Log sampling never drops lines with this
// message.
const AuditMessage = "audit"

// HasPasswordHeader is the response header of Auth/UserGet that says whether the user has a
// password: "true" or "false". etcd does not send it.
const HasPasswordHeader = "kvd-has-password"
