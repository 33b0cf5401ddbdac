package usage

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// slowKept is how many slow requests the recorder keeps. Time is divided into periods of length
	// slowSpan, and only the requests of the current and the previous period are kept.
	slowKept = 256
	slowSpan = 5 * time.Minute
)

// Config configures a heatMap.
type Config struct {
	Member uint64
	// HeatFile and SlowFile are the paths of the files that save hot keys and slow requests across
	// restarts. An empty path disables the file.
	HeatFile, SlowFile string
	Logger             *zap.Logger
}

// Recorder records the requests of one member's clients.
type Recorder struct {
	// Busy samples requests to find the busiest prefixes, clients and users. Slow keeps the slowest
	// recent requests.
	Busy BusySampler
	Slow *logging.SlowestList[*kvdpb.SlowRequest]

	cfg       Config
	heat      *heatMap
	durations atomic.Pointer[[][2]*timeutil.Histogram]
}

// New returns a recorder. The caller must call Run.
func New(cfg Config) *Recorder {
	r := &Recorder{cfg: cfg, heat: newHeatMap(time.Now()), Slow: logging.NewSlowestList[*kvdpb.SlowRequest](slowKept, slowSpan)}
	if cfg.HeatFile != "" {
		r.heat.Keep(cfg.HeatFile, func(err error) {
			cfg.Logger.Warn("cannot persist heat map data; it will be lost when this member stops", zap.Error(err))
		})
	}
	r.heat.Count(r.Work)
	r.Busy.Seen = func(key []byte, write bool, weight float64, client, user string) {
		r.heat.Add(key, write, weight, Client{Address: client, User: user})
	}
	return r
}

// Count gives the recorder the latency histograms that it reports from: one pair per method, for
// failed and for successful calls. Until Count is called, reports show no requests.
func (r *Recorder) Count(durations [][2]*timeutil.Histogram) { r.durations.Store(&durations) }

// Run does the recorder's background work, such as computing rates and saving files, until ctx is
// canceled.
func (r *Recorder) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { r.Busy.Run(ctx) })
	wg.Go(func() { r.heat.Run(ctx) })
	if r.cfg.SlowFile != "" {
		kept := &slowFile{path: r.cfg.SlowFile, list: r.Slow, onError: func(err error) {
			r.cfg.Logger.Warn("cannot persist slow requests; they will be lost when this member stops", zap.Error(err))
		}}
		kept.run(ctx)
	}
	wg.Wait()
}

// HeatReport returns the requests of this member's clients by key range and time.
func (r *Recorder) HeatReport(req *kvdpb.HeatReportRequest) *kvdpb.HeatReport {
	return r.heat.Report(req, time.Now())
}

// PaceReport returns the number and duration of the requests of this member's clients over time.
func (r *Recorder) PaceReport(req *kvdpb.PaceReportRequest) *kvdpb.PaceReport {
	return r.heat.PaceReport(req, time.Now())
}

// Activity returns the busiest users and clients, and the slowest recent requests.
func (r *Recorder) Activity(limit int) *kvdpb.ActivityResponse {
	now := time.Now()
	a := &kvdpb.ActivityResponse{Users: r.Busy.Users(limit)}
	_, a.Clients = r.Busy.Busiest(limit)
	for _, e := range r.Slow.Entries(now) {
		if len(a.Slowest) == limit {
			break
		}
		one := proto.CloneOf(e.What)
		one.SecondsAgo, one.GatewayMemberId = now.Sub(e.At).Seconds(), r.cfg.Member
		a.Slowest = append(a.Slowest, one)
	}
	return a
}

// Busiest returns the n key prefixes and the n clients with the highest recent request rates.
func (r *Recorder) Busiest(n int) ([]*kvdpb.PrefixTraffic, []*kvdpb.ClientTraffic) {
	return r.Busy.Busiest(n)
}

// Work returns the total count and latency distribution of this member's KV requests.
func (r *Recorder) Work() *kvdpb.Work {
	w := &kvdpb.Work{}
	var counts []uint64
	var bounds []time.Duration
	for _, method := range *cmp.Or(r.durations.Load(), new([][2]*timeutil.Histogram)) {
		for ok, h := range method {
			one := h.Snapshot()
			w.Requests += one.Count
			if ok == 0 {
				w.Failed += one.Count
			}
			if counts == nil {
				counts, bounds = make([]uint64, len(one.Bounds)), one.Bounds
			}
			for i, n := range one.Cumulative {
				counts[i] += n
			}
		}
	}
	for i, n := range counts {
		w.Durations = append(w.Durations, &kvdpb.Work_Duration{Micros: bounds[i].Microseconds(), Requests: n})
	}
	w.Durations = append(w.Durations, &kvdpb.Work_Duration{Requests: w.Requests})
	return w
}
