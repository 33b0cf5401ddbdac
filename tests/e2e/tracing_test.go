package e2e

import (
	"context"
	"fmt"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// spanCollector is an OpenTelemetry collector that records the span names of each trace.
type spanCollector struct {
	collector.UnimplementedTraceServiceServer
	mu     sync.Mutex
	traces map[string]map[string]bool
	names  map[string]bool
}

func (s *spanCollector) Export(_ context.Context, req *collector.ExportTraceServiceRequest) (*collector.ExportTraceServiceResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range req.ResourceSpans {
		for _, a := range r.Resource.Attributes {
			if a.Key == "service.instance.id" {
				s.names[a.Value.GetStringValue()] = true
			}
		}
		for _, scope := range r.ScopeSpans {
			for _, span := range scope.Spans {
				id := string(span.TraceId)
				if s.traces[id] == nil {
					s.traces[id] = make(map[string]bool)
				}
				s.traces[id][span.Name] = true
			}
		}
	}
	return &collector.ExportTraceServiceResponse{}, nil
}

// complete checks that one trace has spans with all the names.
func (s *spanCollector) complete(names ...string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
trace:
	for _, t := range s.traces {
		for _, name := range names {
			if !t[name] {
				continue trace
			}
		}
		return nil
	}
	return fmt.Errorf("no trace with %v among %v", names, s.traces)
}

// TestPutProducesOneTraceFromRPCToApply checks that a write produces one trace from the RPC to the
// apply step, whether the client connects to the owner or to another member.
func TestPutProducesOneTraceFromRPCToApply(t *testing.T) {
	onlyKvd(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	got := &spanCollector{traces: make(map[string]map[string]bool), names: make(map[string]bool)}
	srv := grpc.NewServer()
	collector.RegisterTraceServiceServer(srv, got)
	go func() { _ = srv.Serve(l) }()
	defer srv.Stop()
	c := testcluster.Start(t, cluster.Options{Members: 3, Env: []string{"OTEL_BSP_SCHEDULE_DELAY=50"}, Args: []string{
		"--enable-distributed-tracing", "--distributed-tracing-address=" + l.Addr().String(), "--distributed-tracing-sampling-rate=1000000",
		"--distributed-tracing-instance-id=one",
	}})
	for _, m := range c.Members {
		_, err := testcluster.Client(t, c, m).Put(testcluster.Context(t), "secret-key", "secret-value")
		require.NoError(t, err)
	}
	for _, way := range []string{"router.local", "router.forward"} {
		testcluster.Eventually(t, func(context.Context) error {
			return got.complete("etcdserverpb.KV/Put", way, "shard.latch", "shard.evaluate", "shard.propose", "shard.apply")
		})
	}
	got.mu.Lock()
	defer got.mu.Unlock()
	if !got.names["one"] {
		t.Errorf("instances %v", got.names)
	}
}
