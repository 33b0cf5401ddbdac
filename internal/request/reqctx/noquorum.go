package reqctx

import (
	"context"

	"google.golang.org/grpc/metadata"
)

type allowedKey struct{}

// AllowWithoutQuorum marks a request that a member may serve from its own, possibly stale, copy of
// the cluster state. Only the API server sets the mark. A request that changes replicated state
// must never have it.
func AllowWithoutQuorum(ctx context.Context) context.Context {
	return context.WithValue(ctx, allowedKey{}, true)
}

// AllowedWithoutQuorum reports whether AllowWithoutQuorum has marked a request.
func AllowedWithoutQuorum(ctx context.Context) bool { return ctx.Value(allowedKey{}) != nil }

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
