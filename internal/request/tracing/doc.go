// Package tracing creates the spans for a request's path through a member: router, shard and apply.
// OpenTelemetry's gRPC instrumentation creates the spans of the calls themselves.
//
// The router creates a span for each attempt, and the shard creates its spans when it responds. A
// forwarded request carries its parent span in its frame.
//
// Tracing is enabled or disabled for the whole process. While it is disabled, or a request is not
// sampled, it costs one pointer load or one context lookup and allocates nothing. This must remain
// true. Spans never contain keys or values.
package tracing
