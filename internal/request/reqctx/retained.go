package reqctx

import (
	"context"

	"google.golang.org/grpc/metadata"
)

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

type hideCompactedKey struct{}

// HideCompacted returns a context in which history begins at the compaction revision, even if the
// replicas retain more.
func HideCompacted(ctx context.Context) context.Context {
	return context.WithValue(ctx, hideCompactedKey{}, true)
}

// HidesCompacted reports whether a context comes from HideCompacted.
func HidesCompacted(ctx context.Context) bool { return ctx.Value(hideCompactedKey{}) != nil }
