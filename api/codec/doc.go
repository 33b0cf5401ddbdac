// Package codec is the gRPC codec of the client port. The format is protobuf. Package wire encodes
// and decodes the KV service's messages in pooled buffers, and Google's library handles all other
// messages. gRPC's own codec cannot use package wire, which needs about half the CPU time per
// message (see its measurements), and cannot send bytes that are already encoded.
//
// # Guarantees
//
//   - A decoded KV request keeps its original encoding ([Request]), so that a gateway can forward
//     the client's own bytes. Both stay valid for as long as they are referenced, because they are
//     never in a buffer that gRPC reuses.
//   - A response can consist of this member's header followed by the bytes that a shard's owner
//     encoded ([Reply]). A watch response can consist of runs of encoded events that many streams
//     share ([Watch]).
//   - Decoding gives the same result as Google's library. Fuzz tests check this.
//
// The codec has no state. It must never modify a message or bytes that it was given, or retain a
// pooled buffer.
package codec
