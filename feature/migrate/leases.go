package migrate

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/version"
)

// renewalTimeout is how long a lease keep-alive waits before it fails, while a migration is cutting
// over to the new cluster (the cutover alarm is active). During the wait, a proxy can send the
// keep-alive to the new cluster instead, or a failed cutover can disarm the alarm.
const renewalTimeout = 3 * time.Second

// Leases wraps the lease manager so that the old cluster stops renewing leases after a migration's
// cutover. A lease that is renewed only in the old cluster expires in the new cluster, where
// another client can then acquire the lock that the lease protected. If the renewals still
// succeeded, both clients would believe that they hold the lock.
type Leases struct {
	*lease.Manager
	*Replacement
}

// Grant implements api.Leases.
func (l *Leases) Grant(ctx context.Context, id, ttl int64) (lease.Info, error) {
	if err := l.checkFence(ctx); err != nil {
		return lease.Info{}, err
	}
	return l.Manager.Grant(ctx, id, ttl)
}

// Revoke implements api.Leases.
func (l *Leases) Revoke(ctx context.Context, id int64) (revision int64, err error) {
	if err := l.checkFence(ctx); err != nil {
		return 0, err
	}
	return l.Manager.Revoke(ctx, id)
}

// Describe implements api.Leases.
func (l *Leases) Describe(ctx context.Context, id int64) (lease.Info, error) {
	info, err := l.Manager.Describe(ctx, id)
	if err == nil || info.Fenced {
		err = cmp.Or(l.checkRead(ctx, info.Fenced), err)
	}
	return info, err
}

// List implements api.Leases.
func (l *Leases) List(ctx context.Context) (all []lease.Info, at lease.Info, err error) {
	if all, at, err = l.Manager.List(ctx); err == nil {
		err = l.checkRead(ctx, at.Fenced)
	}
	return all, at, err
}

// checkFence fails if a migration has blocked this cluster's writes with the fence alarm. If this
// member has missed the alarm, the lease's owner rejects the call's auth version. The sequencer
// rejects other writes when they request a revision. Lease grants and revocations request none, so
// they need this check.
func (l *Leases) checkFence(ctx context.Context) error {
	if alarms, err := l.alarms(ctx, auth.Fenced(ctx) || l.fenceUnreported()); !hasAlarm(alarms, alarmid.Fence) {
		return err
	}
	return rpctypes.ErrGRPCCorrupt
}

// fenceUnreported is true below level 11, where the sequencer does not report the migration alarms.
// Every change of a lease then catches up with the cluster state. Reads do not, so `migrate switch`
// treats such a source like an etcd, whose clients must have moved.
func (l *Leases) fenceUnreported() bool { return l.Level() < version.Level11 }

// KeepAlive implements api.Leases.
func (l *Leases) KeepAlive(ctx context.Context, id int64) (lease.Info, error) {
	info, missing := l.Manager.KeepAlive(ctx, id)
	if missing != nil && !errors.Is(missing, rpctypes.ErrGRPCLeaseNotFound) {
		return info, missing
	}
	// Check the alarms after the renewal, not before, because the renewal may have been delayed
	// until after the cutover. A lease that is missing here may exist in the new cluster.
	switch alarms, err := l.alarms(ctx, info.Fenced || l.fenceUnreported()); {
	case err != nil:
		return lease.Info{}, err
	case !hasAlarm(alarms, alarmid.Cutover):
		return info, missing
	case !l.active(alarmid.Cutover): // this member lags, and would not notice an aborted cutover
		return lease.Info{}, rpctypes.ErrGRPCTimeout
	}
	timeout := time.NewTimer(renewalTimeout)
	defer timeout.Stop()
	for changed := l.Placement.Changed(); l.active(alarmid.Cutover); changed = l.Placement.Changed() {
		select {
		case <-changed:
		case <-timeout.C:
			return lease.Info{}, errReplaced
		case <-ctx.Done():
			return lease.Info{}, status.FromContextError(ctx.Err()).Err()
		}
	}
	return l.Manager.KeepAlive(ctx, id)
}
