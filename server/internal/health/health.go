package health

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/kvd-io/kvd/api/usage"
	"github.com/kvd-io/kvd/internal/base/debounce"
	"github.com/kvd-io/kvd/internal/feature"
	healthnode "github.com/kvd-io/kvd/internal/feature/health/node"
	healthservice "github.com/kvd-io/kvd/internal/feature/health/service"
	tenantnode "github.com/kvd-io/kvd/internal/feature/tenant/node"
	"github.com/kvd-io/kvd/internal/net/certfile"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/config"
	"github.com/kvd-io/kvd/server/internal/cluster"
	"github.com/kvd-io/kvd/server/internal/storage"
	"github.com/kvd-io/kvd/server/safety"
)

// Sources are the other components that the status reports on.
type Sources struct {
	Storage *storage.Storage
	Usage   *usage.Recorder
	Backup  func() *kvdpb.ArchiverReport
	// Tenants is set only for the host cluster. HostAlarms is set only for a tenant, and returns
	// the host cluster's alarms that also apply to the tenant.
	Tenants    *tenantnode.Tenants
	HostAlarms func() []*kvdpb.Alarm
}

// Health evaluates the health of one cluster from this member's point of view.
type Health struct {
	Safety    *safety.Safety
	c         *cluster.Cluster
	sources   Sources
	condition *healthnode.Condition
	// pending records how long each operation has been at its current step.
	pending debounce.Set[pendingStep]
	// shardCheck lets concurrent health checks share one query of all shards.
	shardCheck singleflight.Group
}

// Open creates the health checks. It must be called before the cluster starts.
func Open(c *cluster.Cluster, s Sources) *Health {
	h := &Health{c: c, sources: s}
	h.openSafety()
	h.condition = healthnode.New(healthnode.Config{
		Member: c.Identity.Member, Placement: c.Placement, Alive: c.Alive, Conn: c.Conn, Peers: c.Mesh.Peers, Tenant: h.tenantName,
		Space: s.Storage.Guard, Dirs: c.Host.Disks.Dirs, Size: s.Storage.LiveBytes, HistoryShare: s.Storage.HistoryShare,
		Shards: h.settledShards, Safety: h.Safety.LookAt, Ready: h.Safety.Ready, Copying: h.copyingShards, Copies: h.incomingCopies,
		Certificates: h.Certificates, Damaged: c.Manager.Damaged, Decisions: c.Operations.Decisions,
		Busiest: s.Usage.Busiest, Work: s.Usage.Work, Archiver: s.Backup,
		Election: c.Config.ElectionTimeout, Logger: c.Log.Named("condition"),
	})
	h.condition.Register(c.Mesh.Registrar())
	return h
}

// Feature returns the gRPC methods, health checks and background loops that this package adds to a
// member.
func (h *Health) Feature() feature.Feature {
	live := &liveness{replicas: h.c.Manager, raft: h.c.Host.Raft, disks: h.c.Host.Disks}
	if h.c.Tenant != nil {
		// A tenant gets fewer checks and no background loops. It must not see details of the host
		// process, and package seat already runs its readiness check.
		f := healthservice.New(healthservice.Sources{Status: h.tenantStatus, Versions: h.c.Placement.Levels, Ready: h.Safety.Ready})
		f.Liveness = map[string]feature.Check{"serializable_read": live.checkRead, "progress": func(context.Context) error { return nil }}
		return f
	}
	f := healthservice.New(healthservice.Sources{Status: h.hostStatus, Versions: h.c.Placement.Levels, Ready: h.Safety.Ready, SafeToStop: h.Safety.SafeToStop})
	f.Liveness = map[string]feature.Check{"serializable_read": live.checkRead, "progress": live.checkProgress}
	f.Metrics = copyMetrics(h.c.Host.Raft.Copies())
	f.Periodic = []feature.Loop{h.Safety.Watch, h.watchOperations}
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
		return healthnode.Certificates(nil, time.Now())
	}
	generated := filepath.Join(h.c.Config.DataDir, "fixtures") + string(filepath.Separator)
	named := func(setting, auto, path string) healthnode.CertificateFile {
		if strings.HasPrefix(path, generated) {
			setting = auto
		}
		return healthnode.CertificateFile{Setting: setting, Path: path}
	}
	var files []healthnode.CertificateFile
	if config.Secure(slices.Concat(h.c.Config.ListenClientURLs, h.c.Config.ListenClientHTTPURLs, h.c.Config.ListenMetricsURLs)) {
		port := &h.c.Config.ClientTLS
		files = append(files, named("cert-file", "auto-tls", port.CertFile),
			healthnode.CertificateFile{Setting: "client-cert-file", Path: port.ClientCertFile},
			healthnode.CertificateFile{Setting: "trusted-ca-file", Path: port.TrustedCAFile, Authorities: true})
	}
	if config.Secure(h.c.Config.ListenPeerURLs) {
		port := &h.c.Config.PeerTLS
		files = append(files, named("peer-cert-file", "peer-auto-tls", port.CertFile),
			healthnode.CertificateFile{Setting: "peer-client-cert-file", Path: port.ClientCertFile},
			healthnode.CertificateFile{Setting: "peer-trusted-ca-file", Path: port.TrustedCAFile, Authorities: true})
	}
	lives := healthnode.Certificates(files, time.Now())
	for _, life := range lives {
		life.AcceptsClients = life.Setting == certfile.Setting && certfile.PeerPortAcceptsClients(&h.c.Config.ClientTLS, &h.c.Config.PeerTLS)
	}
	return lives
}
