package retained

import (
	"context"

	"google.golang.org/grpc/metadata"
)

const header = "kvd-retained-history"

// Request returns a context for a Watch call whose watches may start below the compaction revision.
func Request(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, header, "true")
}

// Requested reports whether the client of a call has used Request.
func Requested(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, header)) > 0
}
