package diagnostics

import (
	"time"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/watch"
)

// queryTimeout limits a request to one member.
const queryTimeout = 4 * time.Second

// Config configures an Insight. All fields are required.
type Config struct {
	// Member is this member's id.
	Member uint64
	View   func() *clusterstate.View
	// Alive reports whether a member is connected to this member. Conn returns a connection to it.
	Alive func(member uint64) bool
	Conn  func(member uint64) (grpc.ClientConnInterface, error)
	// Store returns the store of the local replica of a shard, or nil. Fenced reports whether that
	// replica must not be read.
	Store       func(shard uint64) *mvcc.Store
	Quarantined func(shard uint64) bool
	// Activity reports the recent requests of this member's clients. Slowest returns the slowest
	// writes of its shards, and Watches the progress of its watches.
	Activity func(limit int) *kvdpb.ActivityResponse
	Slowest  func(now time.Time) []logging.SlowestEntry[shard.SlowWrite]
	Watches  func(limit int) (states []watch.State, total int)
	// Heat reports this member's client requests by key range and time.
	Heat func(*kvdpb.HeatReportRequest) *kvdpb.HeatReport
	// Pace reports this member's request counts and latencies over time.
	Pace func(*kvdpb.PaceReportRequest) *kvdpb.PaceReport
	// Limits reports how much of each rate limit this member's clients use.
	Limits func() []*kvdpb.LimitState
}

// Insight reports how the cluster is used, as one member sees it.
type Insight struct {
	cfg     Config
	members poll.Members[kvdpb.InsightsClient]
	local   *service
}

// New returns an Insight. Call Register so that other members can query it.
func New(cfg Config) *Insight {
	members := poll.Members[kvdpb.InsightsClient]{Self: cfg.Member, Alive: cfg.Alive, Conn: cfg.Conn, Client: kvdpb.NewInsightsClient, Timeout: queryTimeout}
	return &Insight{cfg: cfg, members: members, local: &service{cfg: cfg, surveying: make(chan struct{}, 1)}}
}

// Register registers the service through which other members query this member.
func (i *Insight) Register(r grpc.ServiceRegistrar) { kvdpb.RegisterInsightsServer(r, i.local) }

// service serves the queries of all members, including this one.
type service struct {
	kvdpb.UnimplementedInsightsServer
	cfg Config
	// surveying is a semaphore that allows only one scan for disk space usage at a time.
	surveying chan struct{}
}
