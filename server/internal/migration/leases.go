package migration

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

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

// alarmsMaxAge is how long this member trusts its knowledge that there is no fence. A migration
// waits 8 seconds between the fence and the cutover alarm.
const alarmsMaxAge = 6 * time.Second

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
	if err := l.Placement.Barrier(ctx); err != nil {
		return status.Errorf(codes.Unavailable, "kvd: cannot renew the lease: this member is behind the cluster: %v", err)
	}
	l.confirmed.Store(began)
	return nil
}

func (l *Leases) active(alarm uint64) bool {
	return slices.ContainsFunc(l.Placement.StandingAlarms(), func(a *kvdpb.Alarm) bool { return a.Member == alarm })
}
