package cluster

import (
	"context"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/server/host"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/version"
)

// Options holds everything that differs between the host cluster and a tenant. All other settings
// come from the host's configuration.
type Options struct {
	Identity *joining.Identity
	// Dir contains the cluster's stores.
	Dir       string
	LevelMark LevelMark
	Groups    groups.Set
	Mesh      Mesh
	Logger    *zap.Logger
	// Fail is called when the cluster cannot continue on this host. It must not block.
	Fail func(error)
	// ClientURLs returns where this member serves the cluster's clients.
	ClientURLs func() []string
	// FindZone looks up the zone of a member that was started without --zone. It may be nil.
	FindZone func(context.Context) (string, error)
	// AuthToken, ClientCertAuth and QuotaBytes override the flags of the same names.
	AuthToken      string
	ClientCertAuth bool
	QuotaBytes     int64

	// The fields from here on apply only to tenants. They are zero for the host cluster.

	// Tenant returns the newest record of the tenant.
	Tenant func() *kvdpb.Tenant
	// HostCluster is this host's placement node in the host cluster.
	HostCluster *placement.Node
	// Restartable means that the process outlives the cluster and may open it again.
	Restartable bool
	// WatchRingBytes limits the recent events that are kept in memory for watches.
	WatchRingBytes int
	// Memory is the tenant's memory budget, and Admission queues its requests fairly with those of
	// other tenants.
	Memory    *memlimit.Budget
	Admission *admission.Tenant
}

// HostOptions returns the options of the host cluster.
func HostOptions(h *host.Host) Options {
	return Options{
		Identity: h.Identity, Dir: h.Dir.Join(), LevelMark: h.Dir, Logger: h.Log, Fail: h.Fail,
		Groups: groups.Set{Raft: h.Raft, Cluster: groups.HostCluster}, Mesh: hostMesh{h.Mesh},
		ClientURLs: h.Config.AdvertiseClientURLs.StringSlice, QuotaBytes: h.Config.QuotaBackendBytes,
		AuthToken: h.Config.AuthToken, ClientCertAuth: h.Config.ClientTLS.ClientCertAuth,
	}
}

// LevelMark records, in a data directory, the highest cluster compatibility level whose formats the
// stored data may use.
type LevelMark interface {
	Raise(version.Level) error
	Level() version.Level
}

// Mesh connects a member with the other members of its cluster. It is the host's mesh, or a tunnel
// through that mesh.
type Mesh interface {
	router.Mesh
	// Client returns a gRPC connection to a member. Unlike the Conn method of the mesh or tunnel,
	// it returns an interface instead of a *grpc.ClientConn.
	Client(to uint64) (grpc.ClientConnInterface, error)
	Connected(to uint64, ch peer.Channel) (since time.Time, err error)
	Alive(member uint64) bool
	Peers() []peer.Status
	Registrar() grpc.ServiceRegistrar
}

type hostMesh struct{ *peer.Mesh }

func (m hostMesh) Client(to uint64) (grpc.ClientConnInterface, error) { return m.Conn(to) }
