package migration

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/alarmid"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// renewalTimeout is how long a keep-alive waits under the cutover alarm before it fails. That gives
// a proxy time to send it to the new cluster, and a failed cutover time to disarm the alarm.
const renewalTimeout = 3 * time.Second

var errMigrated = status.Error(codes.FailedPrecondition,
	"kvd: cannot renew the lease: this cluster has been migrated; connect to the cluster that replaced it")

// Leases is a lease manager that renews nothing once another cluster takes over. The lease expires
// there, so a client that could renew it here would keep a lock that another client holds.
type Leases struct {
	*lease.Manager
	Placement *placement.Node
}

// KeepAlive implements api.Leases.
func (l Leases) KeepAlive(ctx context.Context, id int64) (lease.Info, error) {
	info, err := l.Manager.KeepAlive(ctx, id)
	// The check follows the renewal, which may have waited until after the cutover.
	if err != nil || !l.cutOver() {
		return info, err
	}
	timeout := time.NewTimer(renewalTimeout)
	defer timeout.Stop()
	for changed := l.Placement.Changed(); l.cutOver(); changed = l.Placement.Changed() {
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

func (l Leases) cutOver() bool {
	return slices.ContainsFunc(l.Placement.View().Alarms, func(a *kvdpb.Alarm) bool { return a.Member == alarmid.Cutover })
}
