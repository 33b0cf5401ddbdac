package reqctx

import (
	"context"
	"strings"

	"google.golang.org/grpc"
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

type floorKey struct{}

// WithRevisionFloor returns a context whose serializable reads should see at least the given
// revision. Without a floor, such a read takes whatever the local replicas have, and never waits.
func WithRevisionFloor(ctx context.Context, revision int64) context.Context {
	return context.WithValue(ctx, floorKey{}, revision)
}

// RevisionFloor returns the revision that WithRevisionFloor has stored in ctx. ok is false if there
// is none.
func RevisionFloor(ctx context.Context) (revision int64, ok bool) {
	revision, ok = ctx.Value(floorKey{}).(int64)
	return revision, ok
}

const retainedHeader = "kvd-retained-history"

// RequestRetained returns a context for a Watch call whose watches may start below the compaction
// revision. etcd and older releases ignore the request.
func RequestRetained(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, retainedHeader, "true")
}

// RetainedRequested reports whether the client of a call has used RequestRetained.
func RetainedRequested(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, retainedHeader)) > 0
}

const pastOnlyHeader = "kvd-past-only"

// RequestPastOnly returns a context for a Watch call that needs no revision that is written after
// the call begins. A standby serves only such watches.
func RequestPastOnly(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, pastOnlyHeader, "true")
}

// PastOnlyRequested reports whether the client of a call has used RequestPastOnly.
func PastOnlyRequested(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, pastOnlyHeader)) > 0
}

type hideCompactedKey struct{}

// HideCompacted returns a context in which history begins at the compaction revision, even if the
// replicas retain more.
func HideCompacted(ctx context.Context) context.Context {
	return context.WithValue(ctx, hideCompactedKey{}, true)
}

// HidesCompacted reports whether a context comes from HideCompacted.
func HidesCompacted(ctx context.Context) bool { return ctx.Value(hideCompactedKey{}) != nil }

// erasureKey is the name of the gRPC trailer. The suffix -bin allows any bytes in its value.
const erasureKey = "kvd-erasure-pending-bin"

// SetErasureTrailer adds a trailer to a Defragment response, with the reason why discarded history
// has not been fully erased from disk. etcd's response has no field for it.
func SetErasureTrailer(ctx context.Context, obstacle error) {
	// The error is ignored. SetTrailer fails only for a caller that does not use gRPC, and the
	// member also logs the reason.
	_ = grpc.SetTrailer(ctx, metadata.Pairs(erasureKey, obstacle.Error()))
}

// ErasureTrailer returns the reason that SetErasureTrailer has stored in a trailer, or an empty
// string.
func ErasureTrailer(trailer metadata.MD) string { return strings.Join(trailer.Get(erasureKey), "; ") }
