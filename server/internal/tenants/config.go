package tenants

import (
	"context"
	"crypto/tls"
	"net"

	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/config"
	"github.com/kvd-io/kvd/server/safety"
)

// Config holds the dependencies of Tenants. All fields except TLS and FormerDomains are required.
type Config struct {
	// Host is this member's ID in the host cluster, and HostCluster its placement node there.
	Host        uint64
	HostCluster *placement.Node
	// Read makes one linearizable read in the host cluster.
	Read func(ctx context.Context) error
	// Dir contains one directory per seat.
	Dir   string
	Flags *config.Config
	Ports *PortLedger
	// FormerDomains are the values that --tenant-domain had in earlier runs.
	FormerDomains []string
	// TLS configures the client port.
	TLS *tls.Config
	// Overloaded reports whether Raft is falling behind.
	Overloaded func() bool
	// Alive reports whether a host is connected. Conn returns a connection to another host.
	Alive func(host uint64) bool
	Conn  func(host uint64) (grpc.ClientConnInterface, error)
	// LimitListener makes a listener reject the connections that exceed the file descriptor budget.
	LimitListener func(net.Listener) net.Listener
	// DeleteLogs deletes the Raft logs of a tenant whose local seat is closed.
	DeleteLogs func(ctx context.Context, number uint32) error
	Logger     *zap.Logger
}

// Place describes a seat that is about to start.
type Place struct {
	Member uint64
	Dir    string
	// Record returns the newest record of the tenant, or the last one if the tenant was purged.
	Record func() *kvdpb.Tenant
	// Fail reports that the seat cannot continue. It does not block.
	Fail func(error)
	// Unattended reports whether the seat has no clients.
	Unattended func() bool
}

// Seat is this host's member of a tenant.
type Seat interface {
	// Join returns once the seat has caught up with the cluster state and can take connections.
	Join(ctx context.Context) error
	// CaughtUp is closed once the seat's shard replicas have caught up too.
	CaughtUp() <-chan struct{}
	// Follow applies the limits and client URLs in the tenant's newest record.
	Follow(ctx context.Context) error
	// Take serves a connection and closes it. grpc means that the connection carries only gRPC.
	Take(conn net.Conn, grpc bool)
	// Tick is called by the supervisor every second, and must not block.
	Tick()
	// Report fills in the seat's status. A brief report has no usage statistics.
	Report(r *kvdpb.SeatReport, brief bool)
	// Copying reports whether a snapshot that the seat receives has advanced in the last minutes.
	Copying() bool
	// Groups returns the tenant's Raft groups, with the tenant's own member IDs.
	Groups(ctx context.Context) []safety.Group
	// Placement returns the seat's placement node. Votes reports whether a replica of the placement
	// group is a voter.
	Placement() *placement.Node
	Votes(replica uint64) bool
	// HandOver ends the client requests and transfers the seat's work to the other seats.
	HandOver()
	Close()
}

// PermanentError is the error of a seat that can never run again, because its data is lost or it
// was removed.
type PermanentError struct{ error }

// Permanent wraps an error in a PermanentError.
func Permanent(err error) error { return PermanentError{err} }

// Tenants manages the tenants on one host.
type Tenants struct {
	Admin *Admin
	Door  *Door

	supervisor *supervisor
	survey     *survey
	scheduler  *scheduler
}

// New returns a Tenants that does nothing until Register and Start are called.
func New(cfg Config) *Tenants {
	k := newSupervisor(&cfg)
	d := newDoor(&cfg, k)
	k.ports = d.ports
	s := &survey{cfg: &cfg, supervisor: k}
	admin := &Admin{cfg: &cfg, supervisor: k, door: d, survey: s, creations: newStagger()}
	return &Tenants{Admin: admin, Door: d, supervisor: k, survey: s, scheduler: &scheduler{cfg: &cfg, survey: s}}
}

// Runtime holds the dependencies that are built after Tenants, because they depend on it.
type Runtime struct {
	// Open starts a seat. It does not wait for the other seats.
	Open func(Place) (Seat, error)
	// CheckSpace returns an error if the disk cannot take that many more bytes.
	CheckSpace func(bytes int64) error
}

// Register completes the construction and registers the service for other hosts. It must be called
// before Start and before peers can connect.
func (t *Tenants) Register(r grpc.ServiceRegistrar, runtime Runtime) {
	t.supervisor.runtime = runtime
	kvdpb.RegisterSeatsServer(r, &seatsServer{supervisor: t.supervisor, door: t.Door})
}

// Start starts the local seats. The host must have caught up with the host cluster.
func (t *Tenants) Start() error {
	if err := t.supervisor.start(); err != nil {
		return err
	}
	if len(t.supervisor.cfg.HostCluster.View().Tenants()) > 0 {
		t.survey.facts(t.supervisor.ctx) // to learn the other hosts' domains before clients connect
	}
	for _, p := range t.Warnings() { // the flags or the CA files may have changed since the last start
		t.supervisor.cfg.Logger.Warn("tenants are not isolated", zap.String("problem", p.What), zap.String("advice", p.Advice))
	}
	t.supervisor.tasks.Go(func() { t.scheduler.run(t.supervisor.ctx) })
	return nil
}

// Missed is called by the tunnels when another host has sent a frame to a local seat that is not
// running yet. It does not block.
func (t *Tenants) Missed(member uint64) { t.supervisor.missed(member) }

// Stop stops all seats, gracefully if handOver is set. It may be called repeatedly.
func (t *Tenants) Stop(handOver bool) {
	t.Door.shut()
	t.supervisor.stop(handOver)
	t.Door.close()
}
