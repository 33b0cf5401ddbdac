package erasuretrailer

import (
	"context"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// key is the name of the gRPC trailer. The suffix -bin allows any bytes in its value.
const key = "kvd-erasure-pending-bin"

// Set adds a trailer to a Defragment response, with the reason why discarded history has not been
// fully erased from disk.
func Set(ctx context.Context, obstacle error) {
	// The error is ignored. SetTrailer fails only for a caller that does not use gRPC, and the
	// member also logs the reason.
	_ = grpc.SetTrailer(ctx, metadata.Pairs(key, obstacle.Error()))
}

// Get returns the reason that Set has stored in a trailer, or an empty string.
func Get(trailer metadata.MD) string { return strings.Join(trailer.Get(key), "; ") }
