package insight

import (
	"time"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/slowest"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/internal/poll"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/watch"
)

// askTimeout bounds a question to one member.
const askTimeout = 4 * time.Second

// Config configures an Insight. All fields are required.
type Config struct {
	// Member is this member's id.
	Member uint64
	View   func() *clusterstate.View
	// Alive reports whether a member is connected with this one, Conn connects with another one.
	Alive func(member uint64) bool
	Conn  func(member uint64) (grpc.ClientConnInterface, error)
	// Store is that of this member's replica of a shard; nil if there is none. Fenced tells that it
	// must not be read.
	Store  func(shard uint64) *mvcc.Store
	Fenced func(shard uint64) bool
	// Activity reports what the clients of this member did recently, Slowest what its shards were
	// slow with, and Watches how far the watches of its clients are.
	Activity func(limit int) *kvdpb.ActivityResponse
	Slowest  func(now time.Time) []slowest.Entry[shard.SlowWrite]
	Watches  func(limit int) (states []watch.State, total int)
	// Heat reports which keys the clients of this member have asked for when.
	Heat func(*kvdpb.HeatReportRequest) *kvdpb.HeatReport
	// Pace reports how many requests they have sent when, and how long those took.
	Pace func(*kvdpb.PaceReportRequest) *kvdpb.PaceReport
	// Limits reports what they have used of limits.
	Limits func() []*kvdpb.LimitState
}

// Insight reports how the cluster is used, as one member sees it.
type Insight struct {
	cfg     Config
	members poll.Members[kvdpb.InsightsClient]
	// surveying is held by the one survey that runs at a time.
	surveying chan struct{}
}

// New returns one. Register has to be called before other members can ask it.
func New(cfg Config) *Insight {
	members := poll.Members[kvdpb.InsightsClient]{Self: cfg.Member, Alive: cfg.Alive, Conn: cfg.Conn, Client: kvdpb.NewInsightsClient, Timeout: askTimeout}
	return &Insight{cfg: cfg, members: members, surveying: make(chan struct{}, 1)}
}

// Register serves this member's part to the others.
func (i *Insight) Register(r grpc.ServiceRegistrar) { kvdpb.RegisterInsightsServer(r, &service{i: i}) }

// service answers the other members.
type service struct {
	kvdpb.UnimplementedInsightsServer
	i *Insight
}
