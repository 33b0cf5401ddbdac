package server

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/dustin/go-humanize"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/feature/tenant"
	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/shard/manager"
)

// newTenants creates the tenant manager of this host, and the TLS configuration of the client port.
func newTenants(c *cluster.Cluster) (hostComponents, error) {
	h := c.Host
	clientTLS, err := h.Config.ClientServerTLS()
	if err != nil {
		return hostComponents{}, fmt.Errorf("TLS of the client port: %w", err)
	}
	ports, err := tenant.OpenPortLedger(h.Config.DataDir, &h.Config.Tenants)
	if err != nil {
		return hostComponents{}, err
	}
	former, err := tenant.RecordDomain(h.Config.DataDir, h.Config.Tenants.Domain)
	if err != nil { // a full disk must not keep the member from starting
		h.Log.Warn("this member may not recognize the tenants' names if --tenant-domain changes", zap.Error(err))
	}
	clientTLS = tenant.RejectTenantCAs(clientTLS, func() []*kvdpb.Tenant { return c.Placement.View().Tenants() })
	return hostComponents{TLS: clientTLS, Tenants: tenant.New(tenant.Config{
		Host: h.Identity.Member, HostCluster: c.Placement, Dir: h.Dir.Join(datadir.TenantsName), Flags: h.Config, TLS: clientTLS,
		Alive: c.Alive, Overloaded: h.Raft.Overloaded, Conn: c.Conn, LimitListener: h.Descriptors.Clients, Ports: ports, FormerDomains: former,
		Events: c.EventLog, Healthy: c.Fitness.Healthy, Hosts: h.Roster.Members,
		Read: func(ctx context.Context) error {
			_, err := c.Router.Range(auth.Exempt(ctx), &pb.RangeRequest{Key: []byte{0}, KeysOnly: true})
			return err
		},
		DeleteLogs: func(ctx context.Context, number uint32) error {
			return groups.Set{Raft: h.Raft, Cluster: number}.RemoveAll(ctx)
		},
		DiscardIfDiskFills: func(dir string) func() {
			// Leave the tenant's placement store intact, because an error in it would be fatal.
			return h.Engine.DiscardIfDiskFills(filepath.Join(dir, manager.Dir))
		},
		Logger: h.Log.Named("tenants"),
	})}, nil
}

// spaceCheck returns a function that fails if the data directory's disk has too little free space
// for a restore of the given size.
func spaceCheck(guard *space.Guard) func(bytes int64) error {
	return func(bytes int64) error {
		disks, err := guard.Disks()
		if err != nil {
			return err
		}
		if free := max(disks[0].Free-disks[0].Reserve, 0); free < bytes {
			return fmt.Errorf("the restore needs up to %s of disk space, but only %s is available",
				humanize.Bytes(uint64(bytes)), humanize.Bytes(uint64(free)))
		}
		return nil
	}
}
