package lease

import (
	"context"

	"github.com/kvd-io/kvd/internal/request/remote"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Take copies a lease from a migration's source cluster to this standby. It grants the lease for
// ttl seconds, or removes the lease if ttl is 0. auth is the auth version of the migration session.
// The call fails if the standby now has a different auth version. In a tenant, a new lease must
// fit into the memory budget, unless an administrator of the host cluster imports it.
func (m *Manager) Take(ctx context.Context, id, ttl int64, auth uint64) error {
	_, _, err := m.cfg.Router.Lease(ctx, keyspace.Lease(id), &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Take{
		Take: &kvdpb.LeaseTake{Id: id, Ttl: ttl, Auth: auth, Exempt: remote.IsAdministrator(ctx)}}})
	return err
}
