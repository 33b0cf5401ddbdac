package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/alarmid"
)

// FinishedError means that the etcd has already taken over from kvd.
type FinishedError struct{ Revision int64 }

func (e *FinishedError) Error() string {
	return fmt.Sprintf("the rollback is already complete: the etcd took over after revision %d, and kvd stays fenced", e.Revision)
}

// fences describes the fences of both clusters, and which of them a rollback may change.
type fences struct {
	kvd, etcd           fence.State
	kvdOwner, etcdOwner fence.Owner
	// reservation is the etcd's, and incarnation is kvd's.
	reservation fence.Reservation
	incarnation uint64
	// cluster is kvd's ID. reserved means that the etcd is already reserved for this cluster, and
	// isSource that it is the cluster that kvd replaced.
	cluster            uint64
	reserved, isSource bool
}

// checkFences reads the fences. It fails if replication could disturb a cutover that has finished.
func (c *replicator) checkFences(ctx context.Context) (*fences, error) {
	etcd, err := c.there.State(ctx)
	if err != nil {
		return nil, fmt.Errorf("the etcd: %w", err)
	}
	id, err := migrateclient.Identify(ctx, c.From)
	switch {
	case err != nil && source.CodeOf(err) != codes.Unimplemented:
		return nil, err
	case id.Status.GetStandby() != nil:
		return nil, errors.New("cannot roll back: the cluster is still a standby. To cancel its migration, use migrate abort")
	}
	f := &fences{incarnation: id.Status.GetIncarnation(), etcdOwner: id.Owner(), kvdOwner: fence.Owner{
		Claim: alarmid.Rollback.Claim(etcd.ClusterID, uint16(rand.Uint32())), Unclaimed: true,
		Earlier: func(claim uint64) bool { return alarmid.Rollback.Names(claim, etcd.ClusterID) },
		Shared:  alarmid.Rollback.Has, // the etcd may replace that of an interrupted rollback
	}}
	// Read the reservation first, so that a rollback that has released the etcd is seen as sealed.
	if f.reservation, err = fence.ReadReservation(ctx, c.To); err != nil {
		return nil, err
	}
	f.cluster, f.isSource = id.ClusterID, id.Status.GetOrigin().GetSource() == etcd.ClusterID
	f.reserved = f.reservation.Active && f.reservation.Check(f.incarnation) == nil
	if f.kvd, err = fence.Read(ctx, c.From); err != nil {
		return nil, err
	}
	if f.etcd, err = fence.Read(ctx, c.To); err != nil {
		return nil, err
	}
	// A rollback reserves the etcd before it fences kvd, and releases the etcd as its last step.
	if f.kvd.Stands() && !f.kvd.RollingBack() && !f.reservation.Active {
		last, err := c.from.Revision(ctx)
		if err != nil {
			return nil, err
		}
		if f.kvdOwner.Check(f.kvd) == nil && !f.etcd.Stands() && etcd.Revision >= last {
			return nil, &FinishedError{last}
		}
		return nil, fmt.Errorf("cannot roll back: kvd is fenced, so %w. Leave the fence in place", fence.ErrForeign)
	}
	// An etcd that was restored from a snapshot of the fenced kvd has a copy of kvd's fence.
	if f.kvd.RollingBack() && etcd.ClusterID != id.ClusterID && f.etcd.RollingBack() {
		f.etcdOwner.Shared = func(claim uint64) bool { return slices.Contains(f.kvd.Claims, claim) }
	}
	if c.Force {
		f.etcdOwner.Earlier = alarmid.IsClaim
		return f, nil
	}
	if err := cmp.Or(f.etcdOwner.Check(f.etcd), f.reservation.Check(f.incarnation)); err != nil {
		return nil, fmt.Errorf("cannot reopen the etcd: %w. If the clients use this cluster, for example after a recovery, add --force", err)
	}
	return f, nil
}

// reservationInterval is how often a running replication checks that the etcd is still reserved.
const reservationInterval = time.Second

var errReleased = errors.New("replication has stopped: the etcd is no longer reserved, for example because the rollback is complete")

// errUnconfirmed is the refusal to open an etcd that clients may still use.
var errUnconfirmed = errors.New("cannot start replicating: the etcd must accept writes for that, and it cannot reject those of other clients, " +
	"which would never reach kvd. Move all clients to kvd or to a kvd proxy, or block their access to the etcd; then add --clients-moved")

// watchEtcd fails once another command has released the etcd. Otherwise this run would renew the
// etcd's leases forever, and a crashed client would never lose its locks. It also detects another
// client's write while kvd is idle.
func (c *replicator) watchEtcd(ctx context.Context) error {
	for timeutil.Sleep(ctx, reservationInterval) {
		_, diverged := c.etcdRevision(ctx)
		if r, err := fence.ReadReservation(ctx, c.To); err == nil && !r.Active {
			return errReleased
		}
		if diverged != nil {
			return diverged
		}
		if c.reached.Load() >= c.current.Load() {
			c.trouble.Store(new("")) // both clusters respond, and nothing waits to be sent
		}
	}
	return context.Cause(ctx)
}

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
	c.reserved = true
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
	c.leases.Adopt(ids...)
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
