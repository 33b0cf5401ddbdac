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

// Config is what the tenants of one host are made of. All is needed but TLS.
type Config struct {
	// Host is this member's id in the first cluster, and First its part of that one's placement
	// group.
	Host  uint64
	First *placement.Node
	// Read returns once the first cluster has answered a read, or has failed to.
	Read func(ctx context.Context) error
	// Dir has a directory for each seat.
	Dir   string
	Flags *config.Config
	// TLS is that of the client port, if it has any.
	TLS *tls.Config
	// Strained tells whether raft is behind with its groups.
	Strained func() bool
	// Alive tells whether a host is connected with this one, Conn connects with another one.
	Alive func(host uint64) bool
	Conn  func(host uint64) (grpc.ClientConnInterface, error)
	// Share turns away the connections that there are no file descriptors for.
	Share func(net.Listener) net.Listener
	// Forget throws away the raft logs of a tenant whose seat here is closed.
	Forget func(ctx context.Context, number uint32) error
	Logger *zap.Logger
}

// Place is what a seat is told when it starts.
type Place struct {
	Member uint64
	Dir    string
	// Record is the newest that there is, or was, of the tenant.
	Record func() *kvdpb.Tenant
	// Fail is told that the seat cannot go on. It does not block.
	Fail func(error)
	// Unattended tells whether the seat has no clients.
	Unattended func() bool
}

// Seat is this host's member of a tenant.
type Seat interface {
	// Join returns once it has caught up with the tenant, and can take connections.
	Join(ctx context.Context) error
	// CaughtUp is closed once its replicas have.
	CaughtUp() <-chan struct{}
	// Follow takes over what the record says.
	Follow(ctx context.Context) error
	// Take serves a connection, and ends it. grpc: it speaks nothing else.
	Take(conn net.Conn, grpc bool)
	// Tick is called each second, and must not block.
	Tick()
	// Report fills in what the seat knows of itself; with brief no figures.
	Report(r *kvdpb.SeatReport, brief bool)
	// Copying reports whether a snapshot that the seat receives has advanced in the last minutes.
	Copying() bool
	// Groups are the tenant's, with its own members.
	Groups(ctx context.Context) []safety.Group
	// Placement is its part of the tenant's placement group, and Votes tells whether a replica of
	// that votes.
	Placement() *placement.Node
	Votes(replica uint64) bool
	// HandOver ends the clients' calls, and gives to others what the seat does for the tenant.
	HandOver()
	Close()
}

// Unfit is the error of a seat that can never run again: its data is lost, or it was removed.
type Unfit struct{ error }

// NewUnfit wraps an error.
func NewUnfit(err error) error { return Unfit{err} }

// Tenants is all that one host does for them.
type Tenants struct {
	Admin *Admin
	Door  *Door

	keeper  *keeper
	survey  *survey
	steward *steward
}

// New makes what does nothing until it runs. Register has to be called before other hosts ask.
func New(cfg Config) *Tenants {
	k := newKeeper(&cfg)
	d := newDoor(&cfg, k)
	k.ports = d.ports
	s := &survey{cfg: &cfg, keeper: k}
	admin := &Admin{cfg: &cfg, keeper: k, door: d, survey: s, creations: newStagger()}
	return &Tenants{Admin: admin, Door: d, keeper: k, survey: s, steward: &steward{cfg: &cfg, survey: s}}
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
	t.keeper.runtime = runtime
	kvdpb.RegisterSeatsServer(r, &seatsServer{keeper: t.keeper, door: t.Door})
}

// Start starts the seats of this host, which must have caught up with the first cluster.
func (t *Tenants) Start() error {
	if err := t.keeper.start(); err != nil {
		return err
	}
	if len(t.keeper.cfg.First.View().Tenants()) > 0 {
		t.survey.facts(t.keeper.ctx) // to learn the other hosts' domains before clients connect
	}
	for _, p := range t.Warnings() { // the flags or the CA files may have changed since the last start
		t.keeper.cfg.Logger.Warn("tenants are not isolated", zap.String("problem", p.What), zap.String("advice", p.Advice))
	}
	t.keeper.tasks.Go(func() { t.steward.run(t.keeper.ctx) })
	return nil
}

// Missed tells that another host has something for a seat that does not run here yet. It does not
// block.
func (t *Tenants) Missed(member uint64) { t.keeper.missed(member) }

// Stop stops all seats, in good order if handOver is set, and may be called again.
func (t *Tenants) Stop(handOver bool) {
	t.Door.shut()
	t.keeper.stop(handOver)
	t.Door.close()
}
