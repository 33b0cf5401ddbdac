// Package api serves etcd's v3 API and the related HTTP endpoints on the client port. It is a thin
// layer: it validates requests as etcd does (package check), passes them to the router and the
// watch hub, and fills in response headers.
//
// # Features
//
// All that kvd adds to etcd's API is in Config.Features (package feature). One chain of
// interceptors applies each method's policy, whether the method is etcd's or a feature's: metrics,
// audit log, quorum, permission, and a tenant's budget.
//
// # The fast path
//
// Range, Put, DeleteRange and Txn make up most of a server's load, so their handlers are written by
// hand instead of generated. They decode a request while keeping its encoding, bypass interceptors,
// and may respond with bytes that a shard's owner encoded. All other methods use the generated
// code.
//
// # The client port
//
// gRPC and HTTP share the port, with and without TLS. On a plaintext connection, the first bytes
// show whether it is HTTP/2, which is treated as gRPC. On a TLS connection, ALPN decides. gRPC
// clients offer only h2, and are served by gRPC's own server, which bypasses net/http. Clients that
// also offer HTTP/1.1, such as browsers and reverse proxies, are served by net/http's HTTP/2
// server, where each request's content type shows whether it is a gRPC call.
//
// Everything that is read before a request is authorized has a size limit: headers, messages, and
// each JSON value in a gateway request or stream.
//
// # Calls within the process
//
// A member can call its own gRPC services on behalf of the client whose request it is serving
// (localconn.go). Such a call has no more permissions than that client.
//
// # What it must never do
//
//   - Contain logic that could be in the router.
//   - Modify a request of etcd's API.
//   - Reject an invalid request with a code or text that differs from etcd's.
package api
