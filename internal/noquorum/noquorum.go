package noquorum

import (
	"context"

	"google.golang.org/grpc/metadata"
)

type allowedKey struct{}

// Allow marks a request that may be served without quorum.
func Allow(ctx context.Context) context.Context { return context.WithValue(ctx, allowedKey{}, true) }

// Allowed reports whether Allow has marked a request.
func Allowed(ctx context.Context) bool { return ctx.Value(allowedKey{}) != nil }

// acceptHeader is the gRPC metadata that AcceptStale sends. Older releases ignore it.
const acceptHeader = "kvd-accept-stale"

// AcceptStale returns a context for a client's call that prefers a stale response to an error.
func AcceptStale(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, acceptHeader, "true")
}

// AcceptsStale reports whether the client of a request has used AcceptStale.
func AcceptsStale(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, acceptHeader)) > 0
}
