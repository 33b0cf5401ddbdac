package migrate

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// renewalTimeout is how long a lease keep-alive waits before it fails, while a migration is cutting
// over to the new cluster (the cutover alarm is active). During the wait, a proxy can send the
// keep-alive to the new cluster instead, or a failed cutover can disarm the alarm.
const renewalTimeout = 3 * time.Second

// alarmsMaxAge is how long this member relies on its last check of the migration alarms. A
// migration first raises the fence alarm, which blocks writes, and raises the cutover alarm 8
// seconds later. alarmsMaxAge is shorter than that, so this member always notices the fence before
// the cutover.
const alarmsMaxAge = 6 * time.Second

// barrierTimeout limits how long a request waits for this member to catch up.
const barrierTimeout = 10 * time.Second

// Alarms is the part of the placement node that Leases needs.
type Alarms interface {
	ActiveAlarms() []*kvdpb.Alarm
	Barrier(ctx context.Context) error
	Changed() <-chan struct{}
}

var errMigrated = status.Error(codes.FailedPrecondition,
	"kvd: cannot renew the lease: this cluster has been migrated; connect to the cluster that replaced it")

// Leases wraps the lease manager so that the old cluster stops renewing leases after a migration's
// cutover. A lease that is renewed only in the old cluster expires in the new cluster, where
// another client can then acquire the lock that the lease protected. If the renewals still
// succeeded, both clients would believe that they hold the lock.
type Leases struct {
	*lease.Manager
	Placement Alarms
	// confirmed is the monotonic time at which this member began its last successful catch-up with
	// the cluster state, or 0.
	confirmed atomic.Int64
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

// checkFence fails if a migration has blocked this cluster's writes with the fence alarm. It first
// catches up with the cluster state, in case this member has missed the alarm. The sequencer
// rejects other writes when they request a revision. Lease grants and revocations request none, so
// they need this check.
func (l *Leases) checkFence(ctx context.Context) error {
	if err := l.refreshAlarms(ctx); err != nil || !l.active(alarmid.Fence) {
		return err
	}
	return rpctypes.ErrGRPCCorrupt
}

// KeepAlive implements api.Leases.
func (l *Leases) KeepAlive(ctx context.Context, id int64) (lease.Info, error) {
	info, err := l.Manager.KeepAlive(ctx, id)
	if err != nil {
		return info, err
	}
	// Check the alarms after the renewal, not before, because the renewal may have been delayed
	// until after the cutover.
	if err := l.refreshAlarms(ctx); err != nil {
		return lease.Info{}, err
	}
	if !l.active(alarmid.Cutover) {
		return info, nil
	}
	timeout := time.NewTimer(renewalTimeout)
	defer timeout.Stop()
	for changed := l.Placement.Changed(); l.active(alarmid.Cutover); changed = l.Placement.Changed() {
		select {
		case <-changed:
		case <-timeout.C:
			return lease.Info{}, errMigrated
		case <-ctx.Done():
			return lease.Info{}, status.FromContextError(ctx.Err()).Err()
		}
	}
	return l.Manager.KeepAlive(ctx, id)
}

// refreshAlarms catches up with the cluster state if this member could have missed a migration's
// cutover alarm. That is possible while the cluster is fenced, or if the last catch-up is so old
// that the member may have been paused or partitioned since.
func (l *Leases) refreshAlarms(ctx context.Context) error {
	if last := l.confirmed.Load(); last != 0 && timeutil.MonoSince(last) < alarmsMaxAge && !l.active(alarmid.Fence) {
		return nil
	}
	began := timeutil.MonoNow()
	wait, cancel := context.WithTimeout(ctx, barrierTimeout)
	defer cancel()
	if err := l.Placement.Barrier(wait); err != nil {
		return cmp.Or(status.FromContextError(ctx.Err()).Err(), rpctypes.ErrGRPCTimeout)
	}
	l.confirmed.Store(began)
	return nil
}

func (l *Leases) active(alarm uint64) bool {
	return slices.ContainsFunc(l.Placement.ActiveAlarms(), func(a *kvdpb.Alarm) bool { return a.Member == alarm })
}
