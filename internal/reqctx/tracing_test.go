package reqctx

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"
)

func TestDisabledTracingDoesNotAllocate(t *testing.T) {
	EnableTracing(nil)
	ctx := context.WithValue(context.Background(), testing.TB(t), 1)
	require.Zero(t, testing.AllocsPerRun(100, func() {
		if TraceSampled(ctx) {
			t.Fatal("sampled although tracing is off")
		}
	}))
	_, span := StartSpan(ctx, "x")
	EndSpan(span, nil)
	RecordPastSpan(ctx, "x", time.Now(), time.Now())
}

func TestSpansOfForwardedRequestShareOneTrace(t *testing.T) {
	recorder := tracetest.NewSpanRecorder()
	provider := sdk.NewTracerProvider(sdk.WithSpanProcessor(recorder))
	EnableTracing(provider.Tracer("test"))
	defer EnableTracing(nil)
	require.False(t, TraceSampled(context.Background()), "a request without a span of its call")
	ctx, root := provider.Tracer("test").Start(context.Background(), "call")
	require.True(t, TraceSampled(ctx))
	ctx, forward := StartSpan(ctx, "router.forward")
	b := AppendParentSpan(nil, ctx)
	require.Len(t, b, ParentSpanBytes)

	there := WithParentSpan(context.Background(), b)
	require.True(t, TraceSampled(there))
	began := time.Now()
	RecordPastSpan(there, "shard.evaluate", began, began.Add(time.Millisecond))
	RecordPastSpan(there, "never", time.Time{}, began)
	EndSpan(forward, errors.New("lost"))
	root.End()

	spans := recorder.Ended()
	require.Len(t, spans, 3)
	require.Equal(t, "shard.evaluate", spans[0].Name())
	require.Equal(t, time.Millisecond, spans[0].EndTime().Sub(spans[0].StartTime()))
	require.Equal(t, forward.SpanContext().SpanID(), spans[0].Parent().SpanID())
	require.Equal(t, "lost", spans[1].Status().Description)
	for _, s := range spans {
		require.Equal(t, root.SpanContext().TraceID(), s.SpanContext().TraceID())
	}
	require.False(t, TraceSampled(WithParentSpan(context.Background(), make([]byte, ParentSpanBytes))), "no valid span")
	require.False(t, trace.SpanContextFromContext(WithParentSpan(context.Background(), b[:5])).IsValid())
}
