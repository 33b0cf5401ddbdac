// Package tracing makes the spans of requests on their way through a member:
// router, shard, apply. The spans of the calls themselves are OpenTelemetry's own
// for gRPC.
//
// The router makes a span for each try, and the shard makes its own when it answers. A forwarded
// request carries its parent span in its frame.
//
// Tracing is on or off for the whole process. While it is off, or a request is
// not sampled, it costs one look at a pointer, or at the request's context, and
// allocates nothing: that must stay so. Spans never hold keys or values.
package tracing
