package api

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// callStat identifies one of the unary KV methods, whose hand-written handlers bypass the
// interceptors (the fast path).
type callStat int

const (
	statRange callStat = iota
	statPut
	statDelete
	statTxn
	statCompact
	numStats
)

const kvServiceName = "etcdserverpb.KV"

var statNames = [numStats]string{"Range", "Put", "DeleteRange", "Txn", "Compact"}

// numCodes is how many gRPC codes there are; others count as Unknown.
const numCodes = int(codes.Unauthenticated) + 1

// methodStats counts the calls of one gRPC method. It exports the same metrics as
// go-grpc-middleware, which etcd uses, but costs only a few atomic increments per call.
type methodStats struct {
	service, name, kind   string
	begun, received, sent atomic.Uint64
	ended                 [numCodes]atomic.Uint64
	// durations is nil unless Config.Histograms is set.
	durations *timeutil.Histogram
	// waits is set for a method that is expected to block, and so is never logged as slow. See
	// feature.Policy.Waits.
	waits bool
}

// full returns the full gRPC name of the method.
func (m *methodStats) full() string { return "/" + m.service + "/" + m.name }

func (m *methodStats) started() { m.begun.Add(1) }

func (m *methodStats) handled(err error, took time.Duration) {
	code := 0
	if err != nil {
		if code = int(status.Code(err)); code == int(codes.Unknown) {
			code = int(status.FromContextError(err).Code())
		}
		if code >= numCodes {
			code = int(codes.Unknown)
		}
	}
	m.ended[code].Add(1)
	m.durations.Observe(took)
}

// callStats counts the calls of all methods.
type callStats struct {
	// kv holds the counters of the unary KV methods. Their handlers bypass the interceptors and
	// update the counters themselves.
	kv [numStats]*methodStats
	// all maps each full method name to its counters. It is not modified after prepare.
	all  map[string]*methodStats
	slow *slowLog
}

// The buckets of the method histograms. Prometheus's default buckets start at 5 ms, which is longer
// than most requests take.
const (
	lowestCall  = 250 * time.Microsecond
	callBuckets = 16
)

// prepare creates the counters of the registered methods.
func (s *callStats) prepare(services map[string]grpc.ServiceInfo, p policies, histograms bool) {
	s.all = make(map[string]*methodStats)
	for service, info := range services {
		for _, m := range info.Methods {
			stats := &methodStats{service: service, name: m.Name, kind: methodKind(m)}
			stats.waits = p.of(stats.full()).Waits
			if histograms {
				stats.durations = timeutil.NewHistogram(lowestCall, callBuckets)
			}
			s.all[stats.full()] = stats
		}
	}
	for stat, name := range statNames {
		s.kv[stat] = s.all["/"+kvServiceName+"/"+name]
	}
}

func methodKind(m grpc.MethodInfo) string {
	switch {
	case m.IsClientStream && m.IsServerStream:
		return "bidi_stream"
	case m.IsClientStream:
		return "client_stream"
	case m.IsServerStream:
		return "server_stream"
	}
	return "unary"
}

// interceptUnary counts unary calls, except those of the KV service, which bypass the interceptors.
func (s *callStats) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	began, m := time.Now(), s.all[info.FullMethod]
	if m == nil {
		return handler(ctx, req)
	}
	m.started()
	m.received.Add(1)
	resp, err := handler(ctx, req)
	took := time.Since(began)
	m.handled(err, took)
	if err == nil {
		m.sent.Add(1)
	}
	if !m.waits {
		s.slow.done(ctx, slowCall{method: m, began: began, took: took, err: err})
	}
	return resp, err
}

// countedStream counts the messages of a stream.
type countedStream struct {
	grpc.ServerStream
	stats *methodStats
}

func (s *countedStream) SendMsg(m any) error {
	err := s.ServerStream.SendMsg(m)
	if err == nil {
		s.stats.sent.Add(1)
	}
	return err
}

func (s *countedStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err == nil {
		s.stats.received.Add(1)
	}
	return err
}

func (s *callStats) interceptStream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	m := s.all[info.FullMethod]
	if m == nil {
		return handler(srv, stream)
	}
	began := time.Now()
	m.started()
	err := handler(srv, &countedStream{ServerStream: stream, stats: m})
	m.handled(err, time.Since(began))
	return err
}
