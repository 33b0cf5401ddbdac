package api

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/watch"
)

// meters holds the metrics that are not kept per gRPC method.
type meters struct {
	bytes              codec.Bytes
	healthy, unhealthy atomic.Uint64
	checks             *prometheus.GaugeVec
	checksTotal        *prometheus.CounterVec
	unary, stream      versionCounts
	// requests holds the latency histograms of the unary KV methods, indexed by method and then by
	// outcome (0 for failure, 1 for success).
	requests [numStats][2]*timeutil.Histogram
	// hash and hashRev are the durations of Maintenance.Hash and HashKV.
	hash, hashRev *timeutil.Histogram
	// snapshot is the latency histogram of Maintenance.Snapshot.
	snapshot *timeutil.Histogram
	watches  watchMeters
}

// watchMeters holds histograms of the time it takes to send a watch response. events covers
// responses with events, and perEvent is the same time divided by the number of events. control
// covers responses to create and cancel requests, and progress covers progress notifications.
type watchMeters struct {
	events, perEvent, control, progress *timeutil.Histogram
}

// The histogram buckets are the same as etcd's, except where noted.
const (
	lowestRequest  = 100 * time.Microsecond
	requestBuckets = 20
	lowestHash     = 10 * time.Millisecond
	hashBuckets    = 15
	// lowestSend, the first bucket of the watch histograms, is lower than etcd's 1 ms. With 1 ms,
	// nearly all sends would fall into the first bucket.
	lowestSend  = 125 * time.Microsecond
	sendBuckets = 17
)

func (m *meters) prepare() {
	m.checks = prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "etcd_server_healthcheck", Help: "The result of each kind of healthcheck.",
	}, []string{"type", "name"})
	m.checksTotal = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "etcd_server_healthchecks_total", Help: "The total number of each kind of healthcheck.",
	}, []string{"type", "name", "status"})
	for stat := range m.requests {
		for i := range m.requests[stat] {
			m.requests[stat][i] = timeutil.NewHistogram(lowestRequest, requestBuckets)
		}
	}
	for _, h := range []**timeutil.Histogram{&m.hash, &m.hashRev, &m.snapshot} {
		*h = timeutil.NewHistogram(lowestHash, hashBuckets)
	}
	for _, h := range []**timeutil.Histogram{&m.watches.events, &m.watches.perEvent, &m.watches.control, &m.watches.progress} {
		*h = timeutil.NewHistogram(lowestSend, sendBuckets)
	}
}

// checked counts a health check.
func (m *meters) checked(kind, name string, err error) {
	value, status := 1.0, checkOK
	if err != nil {
		value, status = 0, checkFailed
	}
	m.checks.WithLabelValues(kind, name).Set(value)
	m.checksTotal.WithLabelValues(kind, name, status).Inc()
}

// request records the client version and the latency of a unary KV call.
func (m *meters) request(ctx context.Context, stat callStat, took time.Duration, err error) {
	m.unary.count(ctx)
	ok := 1
	if err != nil {
		ok = 0
	}
	m.requests[stat][ok].Observe(took)
}

func (m *meters) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	m.unary.count(ctx)
	switch info.FullMethod {
	case pb.Maintenance_Hash_FullMethodName:
		defer m.hash.Since(time.Now())
	case pb.Maintenance_HashKV_FullMethodName:
		defer m.hashRev.Since(time.Now())
	}
	return handler(ctx, req)
}

func (m *meters) interceptStream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	m.stream.count(stream.Context())
	if info.FullMethod == pb.Maintenance_Snapshot_FullMethodName {
		defer m.snapshot.Since(time.Now())
	}
	return handler(srv, stream)
}

// sent records how long it took to send a watch response.
func (w *watchMeters) sent(r *watch.Response, took time.Duration) {
	n := r.EventCount()
	switch {
	case n > 0:
		w.events.Observe(took)
		w.perEvent.Observe(took / time.Duration(n))
	case r.Created || r.Canceled:
		w.control.Observe(took)
	default:
		w.progress.Observe(took)
	}
}

// maxVersions limits the number of distinct client API versions in the metrics, because a client
// can report any string. Further versions are counted as "other".
const maxVersions = 32

// versionCounts counts requests by the API version that the client reports.
type versionCounts struct {
	// last caches the most recent version, because most clients have the same.
	last atomic.Pointer[versionCount]
	mu   struct {
		sync.Mutex
		all map[string]*versionCount
	}
}

type versionCount struct {
	version string
	n       atomic.Uint64
}

func (v *versionCounts) count(ctx context.Context) {
	version := "unknown"
	if said := metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataClientAPIVersionKey); len(said) > 0 {
		version = said[0]
	}
	c := v.last.Load()
	if c == nil || c.version != version {
		c = v.find(version)
	}
	c.n.Add(1)
}

func (v *versionCounts) find(version string) *versionCount {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.mu.all == nil {
		v.mu.all = make(map[string]*versionCount)
	}
	c := v.mu.all[version]
	if c == nil {
		if len(v.mu.all) >= maxVersions || !validLabel(version) {
			version = "other"
			c = v.mu.all[version]
		}
		if c == nil {
			c = &versionCount{version: version}
			v.mu.all[version] = c
		}
	}
	v.last.Store(c)
	return c
}

// validLabel reports whether a client's version string is short and printable, and so can be used
// as a metric label.
func validLabel(version string) bool {
	if len(version) > 32 {
		return false
	}
	return !strings.ContainsFunc(version, func(r rune) bool { return r <= ' ' || r > '~' })
}

// each calls show for every version.
func (v *versionCounts) each(show func(version string, n uint64)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for version, c := range v.mu.all {
		show(version, c.n.Load())
	}
}
