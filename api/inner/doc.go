// Package inner lets a member call its own gRPC services in process, on behalf of the client whose
// request it is serving.
//
// # What it owns
//
//   - [LocalServices] holds services and their interceptors, like a grpc.Server.
//   - [LocalConn] is a grpc.ClientConnInterface to those services. It encodes and decodes messages as
//     gRPC does, so the two sides never share memory.
//
// # Guarantees
//
//  1. A call runs with the identity of the request passed to [LocalServices.As], that is, its metadata
//     and its peer with the certificate, regardless of the call's own context. The call has no more
//     permissions than that client.
//  2. A stream ends when its context or its handler ends. Nothing is buffered: a sender blocks
//     until the other side receives.
//  3. Errors are the same as a network client would get.
package inner
