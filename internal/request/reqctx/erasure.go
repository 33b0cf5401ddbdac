package reqctx

import (
	"context"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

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
