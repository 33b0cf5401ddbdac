package back

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/feature/migrate/client/fence"
)

// reopen makes the etcd that was the migration's source writable again by lifting its fence, and
// keeps its leases alive.
//
// A lease that expires while the etcd is fenced is not deleted, but can no longer be renewed. The
// etcd would delete such leases as soon as the fence is lifted. Those deletes would use up revision
// numbers that kvd has assigned to other writes. To prevent that, reopen first changes the etcd's
// leader, because a new leader resets all lease TTLs.
func (c *replicator) reopen(ctx context.Context) error {
	f, err := c.checkFences(ctx)
	if err == nil {
		err = fence.Reserve(ctx, c.To, f.reservation, f.incarnation)
	}
	if err != nil {
		return err
	}
	ids, err := c.there.LeaseIDs(ctx)
	if err != nil {
		return err
	}
	stands := f.etcd.Stands()
	if stands && len(ids) > 0 {
		if err := c.reviveLeases(ctx); err != nil {
			return err
		}
	}
	if err := c.leases.Adopt(ids...); err != nil {
		return err
	}
	if !stands {
		return nil
	}
	if err := fence.AllowRenewals(ctx, c.To); err != nil {
		return err
	}
	for _, id := range ids {
		err := c.retrier.Do(ctx, "renewing a lease", func(ctx context.Context) error {
			_, err := c.To.KeepAliveOnce(ctx, clientv3.LeaseID(id))
			return err
		})
		if err != nil {
			return fmt.Errorf("lease %x of the etcd: %w", id, err)
		}
	}
	return f.etcdOwner.Lift(ctx, c.To)
}
