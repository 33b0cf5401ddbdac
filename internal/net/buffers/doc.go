// Package buffers is the buffer pool for the gRPC messages that a member encodes and decodes.
//
// It replaces gRPC's default pool, which has no buffer size between 32 KiB and 1 MiB, and clears a
// whole buffer before each use. With that pool, a message of 33 KiB would occupy 1 MiB until it is
// sent. Clearing that buffer would cost as much CPU as copying the message 30 times.
package buffers
