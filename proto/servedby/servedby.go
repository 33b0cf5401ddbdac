package servedby

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	question = "kvd-served-by"
	answer   = "kvd-served-by-bin"
	// maxBytes limits the size of the shard boundary keys in the response trailer, because gRPC
	// fails a call whose trailer is too large.
	maxBytes = 4 << 10
)

// Request returns the metadata with which a client asks which member executes its call.
func Request() metadata.MD { return metadata.MD{question: {"1"}} }

// Requested reports whether the client of an incoming call has asked which member executes it, by
// sending the metadata from [Request].
func Requested(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, question)) > 0
}

// Respond sends m, which says which member executed the call, in the call's gRPC trailer. m also
// holds the shard's start and end keys. If those are too long for a trailer, Respond sends only the
// ID of the member that received the call.
func Respond(ctx context.Context, m *kvdpb.ServedBy) {
	if len(m.Start)+len(m.End) > maxBytes {
		m = &kvdpb.ServedBy{GatewayMemberId: m.GatewayMemberId}
	}
	// Ignore both errors. Marshaling a message without required fields cannot fail, and SetTrailer
	// fails only for a caller that does not use gRPC.
	b, _ := proto.Marshal(m)
	_ = grpc.SetTrailer(ctx, metadata.Pairs(answer, string(b)))
}

// FromTrailer decodes the ServedBy message from a call's gRPC trailer. It returns nil if the
// trailer has none.
func FromTrailer(trailer metadata.MD) *kvdpb.ServedBy {
	v := trailer.Get(answer)
	if len(v) == 0 {
		return nil
	}
	m := &kvdpb.ServedBy{}
	if proto.Unmarshal([]byte(v[0]), m) != nil {
		return nil
	}
	return m
}
