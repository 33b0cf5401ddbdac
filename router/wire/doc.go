// Package wire decodes the requests of etcd's KV service (Range, Put, DeleteRange and Txn) and the
// response of Range, and encodes all four responses.
//
// The format is protobuf, byte for byte the same as Google's library reads and writes:
//
//   - Decoding does not copy. Byte fields alias the input, so the caller must not modify the input
//     while the message is in use.
//   - Anything unusual (an unknown field, an unexpected wire type, a repeated message, deep
//     nesting) falls back to Google's library, so the result is always the same. Fuzz tests compare
//     the two.
//   - Encoding appends to the caller's buffer, and the size is known in advance.
//   - A response's header can be omitted, so that a gateway can forward the owner's bytes after its
//     own header.
//
// The package keeps no state, and no input makes it panic.
//
// # Measured gain
//
// The code is written by hand because it needs about half the CPU time of the library. These are
// the process's CPU time and the allocations per message, with values of 256 bytes, in this
// package's benchmarks (-cpu 1, AMD EPYC, median of three runs):
//
//	                              wire                 library
//	decode a put                  0.25 µs, 1 alloc     0.56 µs, 3 allocs
//	decode a Kubernetes update    1.2 µs, 10 allocs    2.5 µs, 16 allocs
//	decode a range of 100 keys    30 µs, 110 allocs    48 µs, 310 allocs
//	encode a range of 100 keys    4.7 µs, 0 allocs     11 µs, 0 allocs
package wire
