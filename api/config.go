package api

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"math"
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/stats"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/api/limit"
	"github.com/kvd-io/kvd/api/usage"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/internal/admission"
	"github.com/kvd-io/kvd/internal/feature"
	historyservice "github.com/kvd-io/kvd/internal/feature/history/service"
	"github.com/kvd-io/kvd/internal/feature/shards"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/version"
	"github.com/kvd-io/kvd/watch"
)

// Router is the part of the router that the services use. *router.Router implements it.
type Router interface {
	Do(ctx context.Context, req proto.Message, raw []byte) (router.Response, error)
	Range(ctx context.Context, req *pb.RangeRequest) (*pb.RangeResponse, error)
	RangeStream(ctx context.Context, req *pb.RangeRequest, send func(*pb.RangeResponse) error) error
	Compact(ctx context.Context, req *pb.CompactionRequest) (*pb.CompactionResponse, error)
	HashKV(ctx context.Context, rev int64) (router.Hash, error)
	// Shards returns information about all shards. ShardsAmong does the same for the live shards
	// that the function choose selects.
	Shards(ctx context.Context) (infos []router.ShardInfo, version uint64, err error)
	ShardsAmong(ctx context.Context, choose func(live []*kvdpb.Descriptor) []*kvdpb.Descriptor) (infos []router.ShardInfo, version uint64, err error)
	Shard(ctx context.Context, id uint64) (router.ShardInfo, error)
	Split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error)
}

// Leases manages the leases of the cluster. *lease.Manager implements it.
type Leases interface {
	Grant(ctx context.Context, id, ttl int64) (lease.Info, error)
	KeepAlive(ctx context.Context, id int64) (lease.Info, error)
	Describe(ctx context.Context, id int64) (lease.Info, error)
	Keys(ctx context.Context, id int64) ([][]byte, error)
	List(ctx context.Context) (all []lease.Info, revision int64, err error)
	Revoke(ctx context.Context, id int64) (revision int64, err error)
}

// Watcher creates watch streams. *watch.Hub implements it.
type Watcher interface {
	NewStream() *watch.Stream
}

// Cluster is this member's view of the cluster.
type Cluster interface {
	ClusterID() uint64
	Members() []*kvdpb.Member
	// SequencerMember returns the member that is reported to clients as the leader, or 0.
	SequencerMember() uint64
	// Term returns the Raft term that is reported to clients. It never decreases.
	Term() uint64
	// Learner reports whether this member is a learner.
	Learner() bool
	// Barrier waits until this member's view of the cluster includes all changes that completed
	// before the call. The other methods of Cluster then reflect those changes.
	Barrier(ctx context.Context) error
	// MoveSequencer transfers leadership from this member to another, and waits for the transfer.
	MoveSequencer(ctx context.Context, to uint64) error
	// StandingAlarms returns the active alarms. The caller must not modify them.
	StandingAlarms() []*kvdpb.Alarm
	RaiseAlarm(ctx context.Context, a *kvdpb.Alarm) error
	ClearAlarm(ctx context.Context, a *kvdpb.Alarm, anyCause bool) error
	// Downgrade returns the target version of a requested downgrade.
	Downgrade() string
	SetDowngrade(ctx context.Context, target string) error
}

// Snapshots saves snapshots of the whole store. *backup.Saver implements it.
type Snapshots interface {
	Save(ctx context.Context) (*backup.File, error)
}

// EarlySnapshots can describe a snapshot before it is built, so that the client receives its first
// byte immediately.
//
// Without it, the client receives nothing until the snapshot is complete.
type EarlySnapshots interface {
	Snapshots
	Begin(ctx context.Context) (*backup.Begun, error)
}

// Membership adds, removes, updates and promotes cluster members. Each method returns the member
// list after the change, or one of etcd's errors.
type Membership interface {
	AddMember(ctx context.Context, peerURLs []string, learner bool) (added *kvdpb.Member, all []*kvdpb.Member, err error)
	RemoveMember(ctx context.Context, id uint64) (all []*kvdpb.Member, err error)
	UpdateMember(ctx context.Context, id uint64, peerURLs []string) (all []*kvdpb.Member, err error)
	PromoteMember(ctx context.Context, id uint64) (all []*kvdpb.Member, err error)
}

// These types are used only by the deprecated fields of Config.
type (
	// Operations changes the placement of shards and the cluster settings.
	Operations = shards.Operations
	// Past reads the history of the cluster.
	Past = historyservice.Store
	// Undoer reads history and writes keys for an undo. *router.Router implements it.
	Undoer = historyservice.Router
	// Limits changes and lists the rate limits of the cluster.
	Limits interface {
		SetLimit(ctx context.Context, req *kvdpb.LimitSetRequest) (*kvdpb.Limit, error)
		RemoveLimit(ctx context.Context, name string) error
		Limits(ctx context.Context, req *kvdpb.LimitsRequest) (*kvdpb.LimitsResponse, error)
	}
)

// Storage holds statistics of the store. The sizes cover only this member's replicas, and are what
// the quota applies to. Applied and Revision cover all shards.
type Storage struct {
	// DiskBytes is the allocated disk space, and LiveBytes the part that is in use.
	DiskBytes, LiveBytes int64
	// Applied counts the applied Raft entries. Revision is the largest applied revision.
	Applied  uint64
	Revision int64
	// Lag describes the data that this member has yet to receive. Only Config.Progress sets it.
	Lag string
}

// Port is a listener for clients.
type Port struct {
	net.Listener
	// Secure enables TLS, with Config.TLS. Plain also accepts connections without TLS.
	Secure, Plain bool
	// GRPC and HTTP select the protocols. A Metrics port serves only metrics and health checks.
	GRPC, HTTP, Metrics bool
}

// Config configures a Server.
type Config struct {
	// Member is the ID of this member. The fields from Member through Storage are required.
	Member     uint64
	Router     Router
	Watcher    Watcher
	Leases     Leases
	Cluster    Cluster
	Membership Membership
	Storage    func() Storage
	// Features lists everything that the server provides in addition to etcd's API. Only kvd's own
	// packages can set this field. If it is nil, the features are built from the deprecated fields
	// below.
	Features []feature.Feature

	// Auth checks permissions. If it is nil, the server has no authentication.
	Auth *auth.Service
	// CertificateNames reports whether the common name of a client certificate is accepted as a
	// user name. If CertificateNames is nil, common names are never accepted.
	CertificateNames func() bool
	// Guard enforces alarms and the quota, and Limiter the rate limits. Both may be nil.
	Guard   Guard
	Limiter *limit.Limiter
	// Snapshots and Defragment serve the methods of the Maintenance service. Both may be nil.
	Snapshots  Snapshots
	Defragment func(ctx context.Context) error
	// Level, which may be nil, returns the cluster compatibility level for /version.
	Level func() version.Level
	// ShardsServed and Sequenced are used by health checks. ShardsServed checks that every shard
	// has a serving owner that this member can reach. Sequenced checks that the sequencer responds.
	// A nil function skips the check.
	ShardsServed, Sequenced func(context.Context) error
	// CaughtUp returns an error if this member lacks data, and may wait briefly for it. Health
	// checks then fail, although the member can serve requests through other members. CaughtUp may
	// be nil.
	CaughtUp func(context.Context) error
	// Removed reports whether this member has no leader only because it was removed from a cluster
	// that has quorum. It may be nil.
	Removed func() bool
	// Progress replaces Storage in Status and in the metrics. Its revision and index do not go
	// beyond the data that this member has received. The default is Storage.
	Progress func() Storage
	// HoldsKey reports whether this member has a replica of the shard that contains a key. If
	// HoldsKey is nil, the member is assumed to have all keys.
	HoldsKey func(key []byte) bool
	// Alarms returns the active alarms for health checks and metrics. The default uses
	// Cluster.StandingAlarms.
	Alarms func() []*pb.AlarmMember
	// Usage records the requests of this member's clients. If it is nil, the server creates a
	// recorder, which saves hot keys in HeatFile unless that is empty.
	Usage    *usage.Recorder
	HeatFile string
	// Tenancy configures multi-tenancy: whether this server belongs to the host cluster or to a
	// tenant, and the tenant's limits.
	Tenancy Tenancy

	Ports []Port
	// TLS is required if a port is secure.
	TLS *tls.Config
	// Gateway enables the JSON gateway. CORS lists the allowed origins and HostWhitelist the
	// allowed host names of HTTP requests. A list that is empty or contains "*" allows all.
	Gateway             bool
	CORS, HostWhitelist []string
	// MaxRequestBytes limits the size of a write, and MaxTxnOps the operations of a transaction.
	// The defaults are etcd's.
	MaxRequestBytes, MaxTxnOps uint
	MaxConcurrentStreams       uint32
	// AnswerBytes is the memory for large range responses, shared by all clients. The default is
	// half of the process's heap limit.
	AnswerBytes int64
	// The keepalive settings correspond to etcd's --grpc-keepalive-* flags. A zero interval or
	// timeout disables the server's pings.
	KeepAliveMinTime, KeepAliveInterval, KeepAliveTimeout time.Duration
	// ElectionTimeout is how often the server checks whether the cluster has a leader.
	ElectionTimeout time.Duration
	// RequestTimeout is the timeout of health checks and of cluster operations such as Alarm and
	// MoveLeader.
	RequestTimeout time.Duration

	Logger *zap.Logger
	// SlowRequest is how long a request may take before it is logged. Zero disables the warning.
	SlowRequest time.Duration
	// Histograms adds the durations of all gRPC methods to the metrics.
	Histograms bool
	// Calls, if set, observes every gRPC call, for tracing.
	Calls stats.Handler

	// The remaining fields apply only if Features is nil. In that case, Operations is required, and
	// a method whose field is nil returns Unimplemented.

	// Deprecated: kvd sets Features instead (package internal/feature/shards).
	Operations Operations
	// Deprecated: kvd sets Features instead (package internal/feature/shards). The default is
	// Router.Split.
	Split func(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error)
	// Deprecated: kvd sets Features instead (package internal/feature/shards).
	ForceRemove func(ctx context.Context, id uint64) (all []*kvdpb.Member, err error)
	// Deprecated: kvd sets Features instead (package internal/feature/shards). By default, all
	// members count as connected.
	Alive func(member uint64) bool
	// Deprecated: kvd sets Features instead (package internal/feature/health/service).
	Status func(context.Context, *kvdpb.StatusRequest) (*kvdpb.StatusResponse, error)
	// Deprecated: kvd sets Features instead (package internal/feature/health/service).
	SafeToStop func(context.Context, *kvdpb.SafeToStopRequest) (*kvdpb.SafeToStopResponse, error)
	// Deprecated: kvd sets Features instead (package internal/feature/health/service).
	Versions func(ctx context.Context) placement.Levels
	// Deprecated: kvd sets Features instead (package internal/feature/health/service). Ready is the
	// "caught_up" check of /readyz.
	Ready func() error
	// Deprecated: each entry of Features adds its own health checks. These two fields are the
	// "serializable_read" and "progress" checks of /livez.
	ReadsHere, Progresses func(context.Context) error
	// Deprecated: kvd sets Features instead (package internal/feature/diagnostics/service).
	Tree func(ctx context.Context, req *kvdpb.TreeRequest, allowed []keyspace.Span) (*kvdpb.TreeResponse, error)
	// Deprecated: kvd sets Features instead (package internal/feature/diagnostics/service).
	Space func(context.Context, *kvdpb.SpaceRequest) (*kvdpb.SpaceResponse, error)
	// Deprecated: kvd sets Features instead (package internal/feature/diagnostics/service).
	Heat func(context.Context, *kvdpb.HeatRequest) (*kvdpb.HeatResponse, error)
	// Deprecated: kvd sets Features instead (package internal/feature/diagnostics/service).
	Pace func(context.Context, *kvdpb.PaceRequest) (*kvdpb.PaceResponse, error)
	// Deprecated: kvd sets Features instead (package internal/feature/diagnostics/service).
	Requests func(context.Context, *kvdpb.RequestsRequest) (*kvdpb.RequestsResponse, error)
	// Deprecated: kvd sets Features instead (package internal/feature/diagnostics/service).
	Watches func(context.Context, *kvdpb.WatchesRequest) (*kvdpb.WatchesResponse, error)
	// Deprecated: kvd sets Features instead (package internal/feature/history/service).
	Past Past
	// Deprecated: kvd sets Features instead (package internal/feature/history/service).
	Undoer Undoer
	// Deprecated: kvd sets Features instead (package internal/feature/ratelimits).
	Limits Limits
	// Deprecated: kvd sets Features instead (package internal/feature/migrate/service).
	Standby kvdpb.StandbyAdminServer
	// Deprecated: kvd sets Features instead (package internal/feature/webconsole).
	Console bool
	// Deprecated: kvd sets Features instead (package internal/feature/diagnostics/service).
	// EnablePprof enables profiles, and Debug enables request traces.
	EnablePprof, Debug bool
	// Deprecated: kvd sets Features instead (package internal/feature/diagnostics/service).
	// LogLevel enables the endpoint /config/local/log.
	LogLevel *zap.AtomicLevel
	// Deprecated: each entry of Features adds its own metrics.
	Collectors []prometheus.Collector
}

const (
	defaultMaxRequestBytes = 1536 << 10
	defaultMaxTxnOps       = 128
	// overheadBytes is how much a message may exceed the request size limit, as in etcd.
	overheadBytes = 512 << 10
)

// maxMessageBytes returns the maximum size of a request's gRPC message.
func (c *Config) maxMessageBytes() int {
	return int(min(uint64(c.MaxRequestBytes)+overheadBytes, math.MaxInt32))
}

// addr returns the address of the first port.
func (c *Config) addr() net.Addr {
	if len(c.Ports) == 0 {
		return &net.TCPAddr{}
	}
	return c.Ports[0].Addr()
}

func (c *Config) fill() error {
	var errs []error
	if c.Member == 0 {
		errs = append(errs, errors.New("api: member id is zero"))
	}
	if c.Router == nil || c.Watcher == nil || c.Leases == nil || c.Cluster == nil || c.Membership == nil || c.Storage == nil ||
		(c.Operations == nil && c.Features == nil) {
		errs = append(errs, errors.New("api: Router, Watcher, Leases, Cluster, Membership, Operations and Storage are needed"))
	}
	for _, p := range c.Ports {
		if p.Secure && c.TLS == nil {
			errs = append(errs, errors.New("api: a secure port without TLS configuration"))
		}
	}
	c.MaxRequestBytes = cmp.Or(c.MaxRequestBytes, defaultMaxRequestBytes)
	c.MaxTxnOps = cmp.Or(c.MaxTxnOps, defaultMaxTxnOps)
	c.MaxConcurrentStreams = cmp.Or(c.MaxConcurrentStreams, math.MaxUint32)
	if (c.Tenancy.Tenant || c.Tenancy.Memory != nil) && c.Tenancy.Bulk == nil {
		c.Tenancy.Bulk = admission.NewHost(0).Tenant()
	}
	if c.Guard == nil {
		c.Guard = noGuard{}
	}
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, time.Second)
	c.RequestTimeout = cmp.Or(c.RequestTimeout, 5*time.Second+2*c.ElectionTimeout)
	c.Logger = cmp.Or(c.Logger, zap.NewNop())
	if c.CaughtUp == nil {
		c.CaughtUp = func(context.Context) error { return nil }
	}
	if c.Progress == nil {
		c.Progress = c.Storage
	}
	if c.Alarms == nil {
		c.Alarms = func() []*pb.AlarmMember { return AlarmMembers(c.Cluster.StandingAlarms()) }
	}
	if c.CertificateNames == nil {
		c.CertificateNames = func() bool { return false }
	}
	if c.Usage == nil {
		c.Usage = usage.New(usage.Config{Member: c.Member, HeatFile: c.HeatFile, Logger: c.Logger})
	}
	if c.Features == nil && len(errs) == 0 {
		c.Features = c.deprecatedFeatures()
	}
	return errors.Join(errs...)
}

func (c *Config) admission() *admission.Control {
	return &admission.Control{
		Auth: c.Auth, Limiter: c.Limiter, TenantLimit: c.Tenancy.Limit, Guard: c.Guard, Tenant: c.Tenancy.Bulk, Memory: c.Tenancy.Memory,
	}
}
