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
