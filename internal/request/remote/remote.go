package remote

import (
	"context"
	"strings"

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

// Of returns the client address of a request. For a request through the JSON gateway, that is the
// HTTP client's address. It returns "" for the member's internal requests.
func Of(ctx context.Context) string {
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

// Hidden is shown to a tenant's users in place of text that could reveal a host's file paths or
// buckets.
const Hidden = "(visible to host administrators only)"
