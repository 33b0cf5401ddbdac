// Package servedby lets a client find out which member executed a KV request.
//
// The client asks with a header on the call, and the server responds with a trailer, a
// kvdpb.ServedBy. No extra call is needed, clients that do not ask pay nothing, and servers that do
// not support the header still handle the request. The trailer reports what actually happened, not
// a cached view of shards and owners.
//
// Asking for this information must never make a request fail.
package servedby
