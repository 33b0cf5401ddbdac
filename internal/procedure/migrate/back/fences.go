package back

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"google.golang.org/grpc/codes"

	"github.com/kvd-io/kvd/internal/alarmid"
	"github.com/kvd-io/kvd/internal/procedure/migrate/fence"
	"github.com/kvd-io/kvd/internal/procedure/migrate/internal/retry"
	"github.com/kvd-io/kvd/internal/procedure/migrate/standby"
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
	// reserved means that the etcd is marked as not ready for clients.
	reserved bool
}

// checkFences reads the fences. It fails if replication could disturb a cutover that has finished.
func (c *replicator) checkFences(ctx context.Context) (*fences, error) {
	etcd, err := c.there.State(ctx)
	if err != nil {
		return nil, fmt.Errorf("the etcd: %w", err)
	}
	id, err := standby.Identify(ctx, c.From)
	switch {
	case err != nil && retry.CodeOf(err) != codes.Unimplemented:
		return nil, err
	case id.Status.GetStandby() != nil:
		return nil, errors.New("cannot roll back: the cluster is still a standby. To cancel its migration, use migrate abort")
	}
	f := &fences{etcdOwner: id.Owner(), kvdOwner: fence.Owner{
		Claim: alarmid.Rollback.Claim(etcd.ClusterID, uint16(rand.Uint32())), Unclaimed: true,
		Earlier: func(claim uint64) bool { return alarmid.Rollback.Names(claim, etcd.ClusterID) },
	}}
	if f.kvd, err = fence.Read(ctx, c.From); err != nil {
		return nil, err
	}
	if f.etcd, err = fence.Read(ctx, c.To); err != nil {
		return nil, err
	}
	err = fence.CheckUnreserved(ctx, c.To)
	if f.reserved = errors.Is(err, fence.ErrReserved); err != nil && !f.reserved {
		return nil, err
	}
	// A rollback reserves the etcd before it fences kvd, and releases the etcd as its last step.
	if f.kvd.Stands() && !f.reserved {
		last, err := c.from.Revision(ctx)
		if err != nil {
			return nil, err
		}
		if f.kvdOwner.Check(f.kvd) == nil && !f.etcd.Stands() && etcd.Revision >= last {
			return nil, &FinishedError{last}
		}
		return nil, fmt.Errorf("cannot roll back: kvd is fenced, so %w. Leave the fence in place", fence.ErrForeign)
	}
	if c.Force {
		f.etcdOwner.Earlier = alarmid.IsClaim
	}
	if err := f.etcdOwner.Check(f.etcd); err != nil {
		return nil, fmt.Errorf("cannot reopen the etcd: %w. If the clients use this cluster, for example after a recovery, add --force", err)
	}
	return f, nil
}
