package remote

import (
	"context"

	"google.golang.org/grpc/peer"
)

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
