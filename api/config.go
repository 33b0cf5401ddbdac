package api

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"math"
	"net"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/stats"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard/ownership"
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
	// Oldest returns the oldest revision that the replicas retain.
	Oldest(ctx context.Context) (int64, ownership.Grant, error)
}

// Leases manages the leases of the cluster. *lease.Manager implements it.
type Leases interface {
	Grant(ctx context.Context, id, ttl int64) (lease.Info, error)
	KeepAlive(ctx context.Context, id int64) (lease.Info, error)
	Describe(ctx context.Context, id int64) (lease.Info, error)
	KeysOf(ctx context.Context, info lease.Info) ([][]byte, error)
	List(ctx context.Context) (all []lease.Info, at lease.Info, err error)
	Revoke(ctx context.Context, id int64) (revision int64, err error)
}

// Replacement reports whether a migration has replaced this cluster with another one.
type Replacement interface {
	// Replaced returns the error for clients if this member knows of a replacement. It does not
	// block.
	Replaced() error
	// CheckRead is called after a linearizable read, with its context. It fails unless the cluster
	// was not yet replaced when the read began, or the client accepts stale data. It may have to
	// contact other members.
	CheckRead(ctx context.Context) error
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
	// Current asks the sequencer for the current revision.
	Current(ctx context.Context) (ownership.Grant, error)
	// MoveSequencer transfers leadership from this member to another, and waits for the transfer.
	MoveSequencer(ctx context.Context, to uint64) error
	// ActiveAlarms returns the active alarms. The caller must not modify them.
	ActiveAlarms() []*kvdpb.Alarm
	RaiseAlarm(ctx context.Context, a *kvdpb.Alarm) error
	ClearAlarm(ctx context.Context, a *kvdpb.Alarm, anyCause bool) error
	// Downgrade returns the target version of a requested downgrade.
	Downgrade() string
	SetDowngrade(ctx context.Context, target string) error
}

// Snapshots saves snapshots of the whole store.
type Snapshots interface {
	// Begin describes a snapshot before it is built, so that the client receives its first byte
	// immediately.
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

// Store is the storage of this member's replicas.
type Store interface {
	Report() Storage
	// HoldsKey reports whether this member has a replica of the shard that contains a key.
	HoldsKey(key []byte) bool
	// Defragment frees the disk space of compacted data.
	Defragment(ctx context.Context) error
}

// Health reports whether this member and the shards can serve requests.
type Health interface {
	// CheckShards checks that every shard has a serving owner that this member can reach.
	CheckShards(ctx context.Context) error
	// AwaitReady returns an error if this member lacks data, and may wait briefly for it. Health
	// checks then fail, although the member can serve requests through other members.
	AwaitReady(ctx context.Context) error
	// Progress replaces Store.Report in Status and in the metrics. Its revision and index do not go
	// beyond the data that this member has received.
	Progress() Storage
}

// Guard rejects requests while an alarm is active or disk space is short. It is called for every
// write, so it must not block in a healthy cluster.
type Guard interface {
	admission.Guard
	// Cleared is called after a client has disarmed an alarm, before the response is sent.
	Cleared()
	// Quota returns the maximum size of the store in bytes.
	Quota() int64
}

// Storage holds statistics of the store. The sizes cover only this member's replicas, and are what
// the quota applies to. Applied and Revision cover all shards.
type Storage struct {
	// DiskBytes is the allocated disk space, and LiveBytes the part that is in use.
	DiskBytes, LiveBytes int64
	// Applied counts the applied Raft entries. Revision is the largest applied revision.
	Applied  uint64
	Revision int64
	// Lag describes the data that this member has yet to receive. Only Health.Progress sets it.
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
	// Member is the ID of this member. The fields from Member through Removed are required.
	Member     uint64
	Router     Router
	Watcher    Watcher
	Leases     Leases
	Cluster    Cluster
	Membership Membership
	Store      Store
	Health     Health
	Snapshots  Snapshots
	Auth       *auth.Service
	// Replacement stops reads and watches after a migration.
	Replacement Replacement
	// Guard enforces alarms and the quota, and Limiter the rate limits.
	Guard   Guard
	Limiter *limit.Limiter
	// Usage records the requests of this member's clients.
	Usage *usage.Recorder
	// CertificateNames reports whether the common name of a client certificate is accepted as a
	// user name.
	CertificateNames func() bool
	// Level returns the cluster compatibility level for /version.
	Level func() version.Level
	// Removed reports whether this member has no leader only because it was removed from a cluster
	// that has quorum.
	Removed func() bool

	// Features lists everything that the server provides in addition to etcd's API.
	Features []feature.Feature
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
	for _, p := range c.Ports {
		if p.Secure && c.TLS == nil {
			errs = append(errs, errors.New("api: a secure port without TLS configuration"))
		}
	}
	c.MaxRequestBytes = cmp.Or(c.MaxRequestBytes, defaultMaxRequestBytes)
	c.MaxTxnOps = cmp.Or(c.MaxTxnOps, defaultMaxTxnOps)
	c.MaxConcurrentStreams = cmp.Or(c.MaxConcurrentStreams, math.MaxUint32)
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, time.Second)
	c.RequestTimeout = cmp.Or(c.RequestTimeout, 5*time.Second+2*c.ElectionTimeout)
	c.Logger = cmp.Or(c.Logger, zap.NewNop())
	return errors.Join(errs...)
}

func (c *Config) admission() *admission.Control {
	return &admission.Control{
		Auth: c.Auth, Limiter: c.Limiter, TenantLimit: c.Tenancy.Limit, Guard: c.Guard, Tenant: c.Tenancy.Bulk, Memory: c.Tenancy.Memory,
	}
}
