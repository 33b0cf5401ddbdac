// Package protoutil detects fields in a message that this build does not know.
//
// If a replica applied an entry from a newer build and ignored one of its fields, it would diverge
// from the other replicas. Replicas therefore check first, and stop with an [UnknownFieldError]
// that tells the operator what to do.
//
// It must never guess. Any field that is not in the message's own descriptor is unknown, whatever
// it may mean.
//
// # MERGED internal base protosize
//
// Package protosize estimates the memory of a protobuf message before it is decoded. An empty
// element of a list takes two bytes on the wire and over a hundred in memory, so a limit on the
// encoded size does not bound the decoded size.
//
// # MERGED internal net buffers
//
// Package buffers is the buffer pool for the gRPC messages that a member encodes and decodes.
//
// It replaces gRPC's default pool, which has no buffer size between 32 KiB and 1 MiB, and clears a
// whole buffer before each use. With that pool, a message of 33 KiB would occupy 1 MiB until it is
// sent. Clearing that buffer would cost as much CPU as copying the message 30 times.
package protoutil
