package reqctx

import (
	"context"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"
)

var currentTracer atomic.Pointer[trace.Tracer]

// EnableTracing sets the process's tracer. nil disables tracing.
func EnableTracing(t trace.Tracer) {
	if t == nil {
		currentTracer.Store(nil)
		return
	}
	currentTracer.Store(&t)
}

// TracingEnabled reports whether tracing is enabled.
func TracingEnabled() bool { return currentTracer.Load() != nil }

// TraceSampled reports whether tracing is enabled and the request is sampled.
func TraceSampled(ctx context.Context) bool {
	return currentTracer.Load() != nil && trace.SpanContextFromContext(ctx).IsSampled()
}

// StartSpan begins a span. Call it only for a request that is TraceSampled.
func StartSpan(ctx context.Context, name string, attributes ...attribute.KeyValue) (context.Context, trace.Span) {
	t := currentTracer.Load()
	if t == nil {
		return ctx, trace.SpanFromContext(context.Background())
	}
	return (*t).Start(ctx, name, trace.WithAttributes(attributes...))
}

// EndSpan ends a span, and marks it as failed if err is not nil.
func EndSpan(span trace.Span, err error) {
	if err != nil {
		span.SetStatus(codes.Error, err.Error())
	}
	span.End()
}

// RecordPastSpan records a span for work that has already finished, given the work's start and end
// times. It does nothing if either time is unset.
func RecordPastSpan(ctx context.Context, name string, from, to time.Time, attributes ...attribute.KeyValue) {
	t := currentTracer.Load()
	if t == nil || from.IsZero() || to.Before(from) {
		return
	}
	_, span := (*t).Start(ctx, name, trace.WithTimestamp(from), trace.WithAttributes(attributes...))
	span.End(trace.WithTimestamp(to))
}

// ParentSpanBytes is the length of what AppendParentSpan appends.
const ParentSpanBytes = len(trace.TraceID{}) + len(trace.SpanID{}) + 1

// AppendParentSpan appends the encoded span context of ctx, for a request forwarded to another
// member.
func AppendParentSpan(b []byte, ctx context.Context) []byte {
	sc := trace.SpanContextFromContext(ctx)
	id, span := sc.TraceID(), sc.SpanID()
	return append(append(append(b, id[:]...), span[:]...), byte(sc.TraceFlags()))
}

// WithParentSpan adds a span context from AppendParentSpan to ctx. Invalid input is ignored.
func WithParentSpan(ctx context.Context, b []byte) context.Context {
	if len(b) != ParentSpanBytes {
		return ctx
	}
	var c trace.SpanContextConfig
	n := copy(c.TraceID[:], b)
	n += copy(c.SpanID[:], b[n:])
	c.TraceFlags, c.Remote = trace.TraceFlags(b[n]), true
	sc := trace.NewSpanContext(c)
	if !sc.IsValid() {
		return ctx
	}
	return trace.ContextWithRemoteSpanContext(ctx, sc)
}
