package host

import (
	"context"
	"fmt"
	"time"

	"go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/reqctx"
)

// spanFlushTimeout limits the export of the last spans at shutdown.
const spanFlushTimeout = 5 * time.Second

// openTracing starts to export spans, if tracing is enabled. While the collector is unreachable,
// spans are dropped.
func (h *Host) openTracing(ctx context.Context) error {
	c := h.Config.Tracing
	if !c.Enabled {
		return nil
	}
	exporter, err := otlptracegrpc.New(ctx, otlptracegrpc.WithInsecure(), otlptracegrpc.WithEndpoint(c.Address))
	if err != nil {
		return fmt.Errorf("distributed tracing: %w", err)
	}
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { h.Log.Warn("could not send spans", zap.Error(err)) }))
	service := []attribute.KeyValue{attribute.String("service.name", c.Service)}
	if c.Instance != "" {
		service = append(service, attribute.String("service.instance.id", c.Instance))
	}
	sampler := sdk.NeverSample()
	if c.PerMillion > 0 {
		sampler = sdk.TraceIDRatioBased(float64(c.PerMillion) / 1e6)
	}
	provider := sdk.NewTracerProvider(sdk.WithBatcher(exporter), sdk.WithResource(resource.NewSchemaless(service...)),
		sdk.WithSampler(sdk.ParentBased(sampler)))
	reqctx.EnableTracing(provider.Tracer("github.com/kvd-io/kvd"))
	h.OnClose(func() {
		reqctx.EnableTracing(nil)
		h.WithTimeout(spanFlushTimeout, "send the last spans", provider.Shutdown)
	})
	h.Log.Info("tracing requests", zap.String("collector", c.Address), zap.String("service", c.Service),
		zap.Int("per-million", c.PerMillion))
	h.Tracing = otelgrpc.NewServerHandler(otelgrpc.WithTracerProvider(provider),
		otelgrpc.WithPropagators(propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{})))
	return nil
}
