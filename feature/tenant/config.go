package tenant

import (
	"context"
	"crypto/tls"
	"net"

	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Config holds the dependencies of Tenants. All fields except TLS and FormerDomains are required.
type Config struct {
	// Host is this member's ID in the host cluster, and HostCluster its placement node there.
	Host        uint64
	HostCluster *placement.Node
	// Read makes one linearizable read in the host cluster.
	Read func(ctx context.Context) error
	// Dir contains one directory for each tenant member on this host.
	Dir   string
	Flags *config.Config
	Ports *PortLedger
	// FormerDomains are the values that --tenant-domain had in earlier runs.
	FormerDomains []string
	// TLS configures the client port.
	TLS *tls.Config
	// Overloaded reports whether Raft is falling behind.
	Overloaded func() bool
	// Hosts returns the newest known list of hosts, which the host cluster's state may lag behind.
	Hosts func() []*kvdpb.Member
	// Alive reports whether a host is connected. Conn returns a connection to another host.
	Alive func(host uint64) bool
	Conn  func(host uint64) (grpc.ClientConnInterface, error)
	// Healthy reports whether another host has recently reported a working disk and contact with
	// the leader. It does not block.
	Healthy func(host uint64) bool
	// LimitListener makes a listener reject the connections that exceed the file descriptor budget.
	LimitListener func(net.Listener) net.Listener
	// DeleteLogs deletes the Raft logs of a tenant whose member on this host has been closed.
	DeleteLogs func(ctx context.Context, number uint32) error
	// DiscardIfDiskFills deletes the shards' data in a tenant member's directory whenever writes
	// wait for disk space, even if the member is still open. It does so until stop is called.
	DiscardIfDiskFills func(dir string) (stop func())
	Logger             *zap.Logger
	// Events receives the automatic purges.
	Events *eventlog.Log
}

// Place holds the parameters for starting a tenant member on this host.
type Place struct {
	Member uint64
	Dir    string
	// Record returns the newest record of the tenant, or the last one if the tenant was purged.
	Record func() *kvdpb.Tenant
	// Fail reports that the tenant member cannot continue. It does not block.
	Fail func(error)
	// Unattended reports whether the tenant member has no client connections.
	Unattended func() bool
	// MustExist forbids the creation of a new tenant member, because the record may be outdated.
	MustExist bool
}

// Member is this host's member of a tenant.
type Member interface {
	// Join returns once the tenant member has caught up with its cluster state and can accept
	// connections.
	Join(ctx context.Context) error
	// CaughtUp returns a channel that is closed once the tenant member has caught up with both its
	// cluster state and its shards.
	CaughtUp() <-chan struct{}
	// Follow applies the limits and client URLs in the tenant's newest record.
	Follow(ctx context.Context) error
	// Take serves a client connection, and closes it afterward. The parameter grpc is true if the
	// connection carries only gRPC. Before Join has returned, only calls that need no quorum work.
	Take(conn net.Conn, grpc bool)
	// Tick is called by the supervisor every second, and must not block.
	Tick()
	// Report fills in the tenant member's status. A brief report has no usage statistics.
	Report(r *kvdpb.SeatReport, brief bool)
	// Copying reports whether the tenant member is receiving a Raft snapshot that has made progress
	// in the last few minutes.
	Copying() bool
	// Groups returns the tenant's Raft groups, with the tenant's own member IDs.
	Groups(ctx context.Context) []safety.Group
	// Placement returns the tenant member's placement node. Votes reports whether a replica of the
	// tenant's placement group is a voter.
	Placement() *placement.Node
	Votes(replica uint64) bool
	// HandOver stops serving client requests and transfers this tenant member's shards and
	// sequencer to the tenant's other members.
	HandOver()
	Close()
}

// PermanentError is the error of a tenant member that can never run again, because its data is lost
// or it was removed.
type PermanentError struct{ error }

// Permanent wraps an error in a PermanentError.
func Permanent(err error) error { return PermanentError{err} }

// Tenants manages the tenants on one host.
type Tenants struct {
	Admin *Admin
	Door  *Door

	supervisor *supervisor
	survey     *survey
}

// New returns a Tenants that does nothing until Register and Start are called.
func New(cfg Config) *Tenants {
	k := newSupervisor(&cfg)
	d := newDoor(&cfg, k)
	k.ports = d.ports
	s := &survey{cfg: &cfg, supervisor: k}
	admin := &Admin{cfg: &cfg, supervisor: k, door: d, survey: s, creations: newStagger()}
	return &Tenants{Admin: admin, Door: d, supervisor: k, survey: s}
}

// Runtime holds the dependencies that are built after Tenants, because they depend on it.
type Runtime struct {
	// Open starts a tenant member on this host. It does not wait for the tenant's other members.
	Open func(Place) (Member, error)
	// CheckSpace returns an error if the disk cannot take that many more bytes.
	CheckSpace func(bytes int64) error
}

// Register supplies the dependencies that New could not take, and registers the gRPC service that
// other hosts call. It must be called before Start and before peers can connect.
func (t *Tenants) Register(r grpc.ServiceRegistrar, runtime Runtime) {
	t.supervisor.runtime = runtime
	kvdpb.RegisterSeatsServer(r, &membersServer{supervisor: t.supervisor, door: t.Door})
}

// Start starts this host's tenant members. The host must have caught up with the host cluster.
func (t *Tenants) Start() error {
	t.learnOtherHosts()
	if err := t.supervisor.start(); err != nil {
		return err
	}
	for _, p := range t.Warnings() { // the flags or the CA files may have changed since the last start
		t.supervisor.cfg.Logger.Warn("tenants are not isolated", zap.String("problem", p.What), zap.String("advice", p.Advice))
	}
	p := &purger{cfg: t.supervisor.cfg, survey: t.survey}
	t.supervisor.tasks.Go(func() { p.cfg.HostCluster.ScheduleTenants(t.supervisor.ctx, p.purgeNext) })
	return nil
}

// Missed is called by groups.Tunnels when another host sends a message to a tenant member on this
// host that is not running yet. Missed gives that member's start priority over the other tenant
// members that are waiting to start. It does not block.
func (t *Tenants) Missed(member uint64) { t.supervisor.missed(member) }

// Stop stops all tenant members on this host. If handOver is set, they first transfer their work to
// other members. Stop may be called repeatedly.
func (t *Tenants) Stop(handOver bool) {
	t.Door.shut()
	t.supervisor.stop(handOver)
	t.Door.close()
}
