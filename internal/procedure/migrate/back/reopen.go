package back

import (
	"context"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/procedure/migrate/fence"
)

// reopen makes the etcd that was the migration's source writable again by lifting its fence, and
// keeps its leases alive.
//
// A lease that expires while the etcd is fenced is not deleted, but can no longer be renewed. The
// etcd would delete such leases as soon as the fence is lifted. Those deletes would use up revision
// numbers that kvd has assigned to other writes. To prevent that, reopen first changes the etcd's
// leader, because a new leader resets all lease TTLs.
func (c *replicator) reopen(ctx context.Context) error {
	if err := fence.Reserve(ctx, c.To); err != nil {
		return err
	}
	ids, err := c.there.LeaseIDs(ctx)
	if err != nil {
		return err
	}
	stands, err := fence.Stands(ctx, c.To)
	if err != nil {
		return err
	}
	if stands && len(ids) > 0 {
		if err := c.changeLeader(ctx); err != nil {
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
	return fence.Lift(ctx, c.To)
}

// errAlone means that the etcd has only one member, so its leader cannot be changed.
var errAlone = errors.New("leases expired while the etcd was fenced, and renewing them takes a leader change, " +
	"which a single-member etcd cannot do: restart it, then run this command again immediately")

// changeLeader transfers the etcd's leadership, which resets all lease TTLs. With a single member,
// it only checks that no lease has expired.
func (c *replicator) changeLeader(ctx context.Context) error {
	members, err := c.To.MemberList(ctx)
	if err != nil {
		return err
	}
	var voters []uint64
	for _, m := range members.Members {
		if !m.IsLearner {
			voters = append(voters, m.ID)
		}
	}
	if len(voters) < 2 {
		leases, err := c.there.Leases(ctx)
		if err != nil {
			return err
		}
		for _, lease := range leases {
			if lease.Left <= 0 {
				return errAlone
			}
		}
		return nil
	}
	// Retry until the transfer request reaches the leader, because other members reject it. Each
	// retry goes to the next member. Never transfer leadership to the current leader, because etcd
	// would report success without changing the leader.
	next := 0
	return c.retrier.Do(ctx, "changing the etcd's leader", func(ctx context.Context) error {
		status, err := pb.NewMaintenanceClient(c.To.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
		if err != nil {
			return err
		}
		if status.Leader == 0 {
			return errors.New("the etcd has no leader")
		}
		others := slices.DeleteFunc(slices.Clone(voters), func(id uint64) bool { return id == status.Leader })
		for range 3 * len(voters) {
			target := others[next%len(others)]
			if _, err = c.To.MoveLeader(ctx, target); err == nil {
				return nil
			}
			if !errors.Is(rpctypes.Error(err), rpctypes.ErrNotLeader) {
				next++
			}
		}
		return errors.New(err.Error()) // retry any error
	})
}
