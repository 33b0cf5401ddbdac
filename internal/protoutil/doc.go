// Package protoutil helps to decode protobuf messages safely and cheaply.
//
//   - [CheckKnownFields] detects fields that this build does not know.
//   - [DecodingOverhead] estimates the memory of a message before it is decoded. An empty element
//     of a list takes two bytes on the wire and over a hundred in memory, so a limit on the encoded
//     size does not bound the decoded size.
//   - [BufferPool] holds the buffers for the gRPC messages that a member encodes and decodes.
package protoutil
