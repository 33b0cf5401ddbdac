// Package reqctx carries the properties of a request that etcd's messages have no field for, in its
// context or its gRPC metadata. It also keeps the errors of internal contexts from reaching
// clients.
//
// # MERGED internal request remote
//
// Package remote determines where a request came from, for display in logs and listings. It trusts
// the connection's address. Of the request's metadata, it trusts only what the JSON gateway has
// added.
//
// # MERGED internal request tracing
//
// Package tracing creates the spans for a request's path through a member: router, shard and apply.
// OpenTelemetry's gRPC instrumentation creates the spans of the calls themselves.
//
// The router creates a span for each attempt, and the shard creates its spans when it responds. A
// forwarded request carries its parent span in its frame.
//
// Tracing is enabled or disabled for the whole process. While it is disabled, or a request is not
// sampled, it costs one pointer load or one context lookup and allocates nothing. This must remain
// true. Spans never contain keys or values.
package reqctx
