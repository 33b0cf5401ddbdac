package health

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/singleflight"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/feature/health/events"
	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/feature/tenant"
	"github.com/kvd-io/kvd/internal/certfile"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard/manager"
	"github.com/kvd-io/kvd/watch"
)

// Cluster holds the parts of a running cluster that Health observes.
type Cluster struct {
	// Member is this member's ID, and Number the tenant's number, or 0 for the host cluster.
	Member uint64
	Number uint32
	Config *config.Config
	Log    *zap.Logger

	Placement *placement.Node
	Router    *router.Router
	Hub       *watch.Hub
	Manager   *manager.Manager
	Raft      *multiraft.Host
	// Alive reports whether a member is connected to this member.
	Alive func(member uint64) bool
	// GroupID returns the host-wide ID of a shard's Raft group. SplitGroup is its inverse.
	GroupID    func(shard uint64) uint64
	SplitGroup func(group uint64) (cluster uint32, shard uint64)
	// WaitsForSpace reports whether writes to the host's disk are blocked because it is full.
	WaitsForSpace func() bool
	// PausedReplicas counts the host's replicas that take no writes because its disk is full.
	PausedReplicas func() int64

	// Tenants is set only for the host cluster, and only the host cluster uses the next fields.
	Tenants *tenant.Tenants
	Events  *events.Node
	// Fresh is set if this is the member's first start. LastWrite is when its previous run last
	// wrote to the Raft log.
	Fresh     bool
	LastWrite time.Time

	// Tenant and HostAlarms are set only for a tenant. They return its record, and the host
	// cluster's alarms that also apply to it.
	Tenant     func() *kvdpb.Tenant
	HostAlarms func() []*kvdpb.Alarm
}

// Health evaluates the health of one cluster from this member's point of view.
type Health struct {
	Safety    *safety.Safety
	Condition *Condition
	c         Cluster
	hung      func() time.Duration
	paused    func(shard uint64) bool
	// pending records how long each operation has been at its current step.
	pending timeutil.DebounceSet[pendingStep]
	// shardCheck lets concurrent health checks share one query of all shards.
	shardCheck singleflight.Group
	// capacity is the last result of observe.
	capacity atomic.Pointer[kvdpb.StoreCapacity]
}

// NewHealth creates the health checks. It fills in the fields of both configurations that follow
// from c. The caller registers the service of Safety, and serves the report of Condition.
func NewHealth(c Cluster, quorum safety.Config, report Config) *Health {
	h := &Health{c: c, hung: quorum.Hung, paused: quorum.Paused}
	quorum.Member, quorum.Placement, quorum.Replicas, quorum.Alive = c.Member, c.Placement, c.Manager, c.Alive
	quorum.Shards, quorum.Receiving, quorum.Leads = h.settledShards, h.receiving, c.Placement.Serving
	quorum.Election, quorum.Logger = c.Config.ElectionTimeout, c.Log.Named("safety")
	quorum.TryRoutes = routes{
		shard:   func(id uint64) *kvdpb.Descriptor { return c.Placement.Map().ByID(id) },
		resolve: c.Router.Resolve, lease: c.Router.Lease, feed: c.Hub.TryFeed,
	}.try
	if c.Tenants != nil {
		quorum.Tenants, quorum.MissingTenants = c.Tenants, h.missingTenants
	}
	h.Safety = safety.New(quorum)

	report.Member, report.Placement, report.Alive, report.Tenant = c.Member, c.Placement, c.Alive, h.tenantName
	report.Shards, report.Safety, report.Ready = h.settledShards, h.Safety.LookAt, h.Safety.Ready
	report.Copying, report.Copies = h.copyingShards, h.incomingCopies
	report.Certificates, report.Corrupt = h.Certificates, c.Manager.CorruptCount
	report.Election, report.Logger = c.Config.ElectionTimeout, c.Log.Named("condition")
	if c.Tenant == nil {
		report.SharedSettings, report.DataDir = c.Config.Shared(), c.Config.DataDir
	}
	h.Condition = New(report)
	return h
}

// Feature returns the gRPC methods, health checks and background loops that this package adds to a
// member.
func (h *Health) Feature() feature.Feature {
	live := &liveness{replicas: h.c.Manager, raft: h.c.Raft, waitsForSpace: h.c.WaitsForSpace}
	routes := &sharedCheck{run: h.outdone}
	if h.c.Tenant != nil {
		// A tenant gets fewer checks and background loops. It must not see details of the host
		// process, and the tenant member already runs its readiness check.
		f := NewService(ServiceSources{Status: h.tenantStatus, Versions: h.c.Placement.Levels, Ready: h.Safety.Ready, SafeToStop: refuseSafeToStop})
		f.Liveness = map[string]feature.Check{"serializable_read": live.checkRead, "progress": func(context.Context) error { return nil }}
		f.Readiness["shard_routes"] = routes.check
		f.Periodic = []feature.Loop{h.Safety.WatchLastResort}
		return f
	}
	f := NewService(ServiceSources{Status: h.hostStatus, Versions: h.c.Placement.Levels, Ready: h.Safety.Ready, SafeToStop: h.Safety.SafeToStop})
	f.Liveness = map[string]feature.Check{"serializable_read": live.checkRead, "progress": live.checkProgress}
	f.Readiness["shard_routes"] = routes.check
	f.Metrics = append(copyMetrics(h.c.Raft.Copies()), h.capacityMetrics()...)
	f.Periodic = []feature.Loop{h.Safety.WatchLastResort, h.watchOperations, h.observe}
	return f
}

// tenantName returns the current name of a tenant; empty for the host cluster.
func (h *Health) tenantName() string {
	if h.c.Tenant == nil {
		return ""
	}
	return h.c.Tenant().Name
}

// Certificates returns the remaining validity of the certificates on the ports that use TLS.
func (h *Health) Certificates() []*kvdpb.CertificateLife {
	if h.c.Tenant != nil { // a tenant has no TLS ports of its own
		return Certificates(nil, time.Now())
	}
	generated := filepath.Join(h.c.Config.DataDir, "fixtures") + string(filepath.Separator)
	named := func(setting, auto, path string) CertificateFile {
		if strings.HasPrefix(path, generated) {
			setting = auto
		}
		return CertificateFile{Setting: setting, Path: path}
	}
	var files []CertificateFile
	if config.Secure(slices.Concat(h.c.Config.ListenClientURLs, h.c.Config.ListenClientHTTPURLs, h.c.Config.ListenMetricsURLs)) {
		port := &h.c.Config.ClientTLS
		files = append(files, named("cert-file", "auto-tls", port.CertFile),
			CertificateFile{Setting: "client-cert-file", Path: port.ClientCertFile},
			CertificateFile{Setting: "trusted-ca-file", Path: port.TrustedCAFile, Authorities: true})
	}
	if config.Secure(h.c.Config.ListenPeerURLs) {
		port := &h.c.Config.PeerTLS
		files = append(files, named("peer-cert-file", "peer-auto-tls", port.CertFile),
			CertificateFile{Setting: "peer-client-cert-file", Path: port.ClientCertFile},
			CertificateFile{Setting: "peer-trusted-ca-file", Path: port.TrustedCAFile, Authorities: true})
	}
	lives := Certificates(files, time.Now())
	for _, life := range lives {
		life.AcceptsClients = life.Setting == certfile.Setting && certfile.PeerPortAcceptsClients(&h.c.Config.ClientTLS, &h.c.Config.PeerTLS)
	}
	return lives
}

// receiving lists the shards of which this member is receiving a copy.
func (h *Health) receiving() (shards []uint64) {
	for _, p := range h.c.Raft.Copies().Incoming() {
		if cluster, shard := h.c.SplitGroup(p.Group); cluster == h.c.Number {
			shards = append(shards, shard)
		}
	}
	return shards
}

// missingTenants implements safety.Config.MissingTenants.
func (h *Health) missingTenants(own, anywhere bool) error {
	for _, p := range h.c.Raft.Copies().Incoming() {
		if err := h.c.Tenants.Receiving(h.c.SplitGroup(p.Group)); err != nil {
			return err
		}
	}
	return h.c.Tenants.Missing(own, anywhere)
}

// readyPoll is how often AwaitReady checks.
const readyPoll = 10 * time.Millisecond

// AwaitReady returns nil as soon as this member is ready. It waits for two election timeouts, which
// is enough for a member that has just started and has little to catch up with.
func (h *Health) AwaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*h.c.Config.ElectionTimeout)
	defer cancel()
	for delay := timeutil.NewBackoff(readyPoll, 10*readyPoll); ; {
		if err := h.Safety.Ready(); err == nil || !delay.Wait(ctx) {
			return err
		}
	}
}

// stopCostTimeout limits how long a stopping member checks whether the cluster still needs it (see
// LogStopCost). The check runs while the clients' last requests finish.
const stopCostTimeout = time.Second

// LogStopCost logs a warning if the cluster still needs this stopping member, unless other members
// are stopping too. The channel is closed when the check is done.
func (h *Health) LogStopCost() <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(context.Background(), stopCostTimeout)
		defer cancel()
		cost := h.Safety.StopCost(ctx)
		leaves := func(other *kvdpb.Member) bool { return h.c.Placement.Leaves(other.Id) }
		if cost != "" && !slices.ContainsFunc(h.c.Placement.Members(), leaves) {
			h.c.Log.Warn("shutting down although the cluster still needs this member for quorum", zap.String("cost", cost))
		}
	}()
	return done
}
