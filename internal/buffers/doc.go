// Package buffers is the pool for the gRPC messages that a member encodes and decodes.
//
// gRPC's default pool has no size between 32 KiB and 1 MiB, and clears a whole buffer before each
// use. A message of 33 KiB would hold a megabyte until it is sent, and cost as much CPU as 30
// copies.
package buffers
