package migration

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/alarmid"
	"github.com/kvd-io/kvd/internal/monotime"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// renewalTimeout is how long a keep-alive waits under the cutover alarm before it fails. That gives
// a proxy time to send it to the new cluster, and a failed cutover time to disarm the alarm.
const renewalTimeout = 3 * time.Second

// alarmsMaxAge is how long this member assumes that there is no fence after it last checked. A
// migration waits 8 seconds between the fence and the cutover alarm.
const alarmsMaxAge = 6 * time.Second

// barrierTimeout limits how long a request waits for this member to catch up.
const barrierTimeout = 10 * time.Second

// Alarms is the part of the placement node that Leases needs.
type Alarms interface {
	StandingAlarms() []*kvdpb.Alarm
	Barrier(ctx context.Context) error
	Changed() <-chan struct{}
}

var errMigrated = status.Error(codes.FailedPrecondition,
	"kvd: cannot renew the lease: this cluster has been migrated; connect to the cluster that replaced it")

// Leases is a lease manager that renews nothing once another cluster takes over. The lease expires
// there, so a client that could renew it here would keep a lock that another client holds.
type Leases struct {
	*lease.Manager
	Placement Alarms
	// confirmed is when the last successful barrier began, or 0.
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

// checkFence fails under a fence, even one that this member has missed. The sequencer cannot reject
// grants and revocations, because they need no revision.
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
	// The check follows the renewal, which may have waited until after the cutover.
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

// refreshAlarms catches up with the cluster state if this member could have missed a cutover: while
// the cluster is fenced, or if the member may have been paused or cut off since its last barrier.
func (l *Leases) refreshAlarms(ctx context.Context) error {
	if last := l.confirmed.Load(); last != 0 && monotime.Since(last) < alarmsMaxAge && !l.active(alarmid.Fence) {
		return nil
	}
	began := monotime.Now()
	wait, cancel := context.WithTimeout(ctx, barrierTimeout)
	defer cancel()
	if err := l.Placement.Barrier(wait); err != nil {
		return cmp.Or(status.FromContextError(ctx.Err()).Err(), rpctypes.ErrGRPCTimeout)
	}
	l.confirmed.Store(began)
	return nil
}

func (l *Leases) active(alarm uint64) bool {
	return slices.ContainsFunc(l.Placement.StandingAlarms(), func(a *kvdpb.Alarm) bool { return a.Member == alarm })
}
