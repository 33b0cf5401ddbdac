// Package peercall carries small unary gRPC calls between members as frames on the request channel
// of package multiraft/peer.
//
// Members make such calls at startup and periodically, for example to update the cluster state or
// to share rate limits. The request channel is already connected, whereas a new gRPC connection
// costs several round trips. It also keeps these calls out of the HTTP/2 debug log. Streams and
// bulk transfers use gRPC connections.
//
// # Frames
//
//	peerframe.CallRequest  kind[1] id method_length method protobuf
//	peerframe.CallReply    kind[1] id status_code[1] protobuf_or_error_text
//
// Numbers without a size are varints. A notification is a CallRequest with the ID 0.
//
// # Guarantees
//
//   - A call ends when the reply arrives, its context ends, the connection is lost or the Endpoint
//     closes. It is never sent twice.
//   - An Endpoint serves a bounded number of calls at a time, and rejects the others.
package peercall
