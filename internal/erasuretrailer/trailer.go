package erasuretrailer

import (
	"context"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// The suffix allows any bytes in the value.
const key = "kvd-erasure-pending-bin"

// Set adds the obstacle to the response of a call.
func Set(ctx context.Context, obstacle error) {
	// This fails only for a caller that does not use gRPC. The member's log has the obstacle too.
	_ = grpc.SetTrailer(ctx, metadata.Pairs(key, obstacle.Error()))
}

// Get returns the obstacle in a trailer, or an empty string.
func Get(trailer metadata.MD) string { return strings.Join(trailer.Get(key), "; ") }
