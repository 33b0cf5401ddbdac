package tracing

import (
	"context"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"
)

var current atomic.Pointer[trace.Tracer]

// Enable sets the process's tracer. nil disables tracing.
func Enable(t trace.Tracer) {
	if t == nil {
		current.Store(nil)
		return
	}
	current.Store(&t)
}

// On reports whether tracing is enabled.
func On() bool { return current.Load() != nil }

// Sampled reports whether tracing is enabled and the request is sampled.
func Sampled(ctx context.Context) bool {
	return current.Load() != nil && trace.SpanContextFromContext(ctx).IsSampled()
}

// Start begins a span. Call it only for a request that is Sampled.
func Start(ctx context.Context, name string, attributes ...attribute.KeyValue) (context.Context, trace.Span) {
	t := current.Load()
	if t == nil {
		return ctx, trace.SpanFromContext(context.Background())
	}
	return (*t).Start(ctx, name, trace.WithAttributes(attributes...))
}

// End ends a span, and marks it as failed if err is not nil.
func End(span trace.Span, err error) {
	if err != nil {
		span.SetStatus(codes.Error, err.Error())
	}
	span.End()
}

// Past records a span for work that has already finished, given the work's start and end times. It
// does nothing if either time is unset.
func Past(ctx context.Context, name string, from, to time.Time, attributes ...attribute.KeyValue) {
	t := current.Load()
	if t == nil || from.IsZero() || to.Before(from) {
		return
	}
	_, span := (*t).Start(ctx, name, trace.WithTimestamp(from), trace.WithAttributes(attributes...))
	span.End(trace.WithTimestamp(to))
}

// ParentBytes is the length of what AppendParent appends.
const ParentBytes = len(trace.TraceID{}) + len(trace.SpanID{}) + 1

// AppendParent appends the encoded span context of ctx, for a request forwarded to another member.
func AppendParent(b []byte, ctx context.Context) []byte {
	sc := trace.SpanContextFromContext(ctx)
	id, span := sc.TraceID(), sc.SpanID()
	return append(append(append(b, id[:]...), span[:]...), byte(sc.TraceFlags()))
}

// WithParent adds a span context from AppendParent to ctx. Invalid input is ignored.
func WithParent(ctx context.Context, b []byte) context.Context {
	if len(b) != ParentBytes {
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
