package erasuretrailer

import (
	"context"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// gRPC allows any bytes in the value of a key with the suffix -bin.
const key = "kvd-erasure-pending-bin"

// Set adds the reason why erasing is incomplete to the response of a call.
func Set(ctx context.Context, obstacle error) {
	// This fails only for a caller that does not use gRPC. The member also logs the reason.
	_ = grpc.SetTrailer(ctx, metadata.Pairs(key, obstacle.Error()))
}

// Get returns the reason that Set has stored in a trailer, or an empty string.
func Get(trailer metadata.MD) string { return strings.Join(trailer.Get(key), "; ") }
