// Package reqctx handles what accompanies a request in its context or its gRPC metadata:
//
//   - The properties that etcd's messages have no field for (properties.go).
//   - Where the request came from, for logs and listings (remote.go). The package trusts the
//     connection's address. Of the request's metadata, it trusts only what the JSON gateway has
//     added.
//   - The spans for the request's path through a member: router, shard and apply (tracing.go).
//
// [HideInternalError] keeps the errors of internal contexts from reaching clients.
//
// # Tracing
//
// OpenTelemetry's gRPC instrumentation creates the spans of the calls themselves. The router
// creates a span for each attempt, and the shard creates its spans when it responds. A forwarded
// request carries its parent span in its frame.
//
// Tracing is enabled or disabled for the whole process. While it is disabled, or a request is not
// sampled, it costs one pointer load or one context lookup and allocates nothing. This must remain
// true. Spans never contain keys or values.
package reqctx
