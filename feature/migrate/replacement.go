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

	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// alarmsMaxAge is how long this member relies on its last check of the migration alarms. A
// migration first raises the fence alarm, which blocks writes, and raises the cutover alarm 8
// seconds later. alarmsMaxAge is shorter than that, so this member always notices the fence before
// the cutover.
const alarmsMaxAge = 6 * time.Second

// barrierTimeout limits how long a request waits for this member to catch up.
const barrierTimeout = 10 * time.Second

// Alarms is the part of the placement node that Replacement needs.
type Alarms interface {
	ActiveAlarms() []*kvdpb.Alarm
	Barrier(ctx context.Context) error
	Changed() <-chan struct{}
}

// errReplaced has a code that clients do not retry, so that they report it.
var errReplaced = status.Error(codes.FailedPrecondition,
	"kvd: cannot read, watch or renew leases: this cluster has been migrated; connect to the cluster that replaced it")

// Replacement tells a member whether another cluster has taken over, through a migration's cutover
// or a rollback.
type Replacement struct {
	Placement Alarms
	// confirmed is the monotonic time at which this member began its last successful catch-up with
	// the cluster state, or 0.
	confirmed atomic.Int64
}

// Replaced implements api.Replacement.
func (r *Replacement) Replaced() error {
	if r.active(alarmid.Cutover) {
		return errReplaced
	}
	return nil
}

// CheckRead implements api.Replacement.
func (r *Replacement) CheckRead(ctx context.Context) error {
	if reqctx.AcceptsStale(ctx) {
		return nil
	}
	if err := r.refreshAlarms(ctx); err != nil {
		return err
	}
	return r.Replaced()
}

// refreshAlarms catches up with the cluster state if this member could have missed a migration's
// cutover alarm. That is possible while the cluster is fenced, or if the last catch-up is so old
// that the member may have been paused or partitioned since.
func (r *Replacement) refreshAlarms(ctx context.Context) error {
	if last := r.confirmed.Load(); last != 0 && timeutil.MonoSince(last) < alarmsMaxAge && !r.active(alarmid.Fence) {
		return nil
	}
	began := timeutil.MonoNow()
	wait, cancel := context.WithTimeout(ctx, barrierTimeout)
	defer cancel()
	if err := r.Placement.Barrier(wait); err != nil {
		return cmp.Or(status.FromContextError(ctx.Err()).Err(), rpctypes.ErrGRPCTimeout)
	}
	r.confirmed.Store(began)
	return nil
}

func (r *Replacement) active(alarm uint64) bool {
	return slices.ContainsFunc(r.Placement.ActiveAlarms(), func(a *kvdpb.Alarm) bool { return a.Member == alarm })
}
