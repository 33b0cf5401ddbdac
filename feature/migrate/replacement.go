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

// checkTimeout limits one check of the alarms.
const checkTimeout = 10 * time.Second

// Alarms is the part of the placement node that Replacement needs.
type Alarms interface {
	ActiveAlarms() []*kvdpb.Alarm
	CurrentAlarms(ctx context.Context) ([]*kvdpb.Alarm, error)
	Changed() <-chan struct{}
}

// errReplaced has a code that clients do not retry, so that they report it.
var errReplaced = status.Error(codes.FailedPrecondition,
	"kvd: cannot read, watch or renew leases: this cluster has been migrated; connect to the cluster that replaced it")

// Replacement tells a member whether another cluster has taken over, through a migration's cutover
// or a rollback.
type Replacement struct {
	Placement Alarms
	// confirmed is the monotonic time at which this member began its last check that found no
	// migration alarm, or 0.
	confirmed atomic.Int64
	// checking is closed when the check that ExpectRead has started ends. It is nil without one.
	checking atomic.Pointer[chan struct{}]
}

// Replaced implements api.Replacement.
func (r *Replacement) Replaced() error {
	if r.active(alarmid.Cutover) {
		return errReplaced
	}
	return nil
}

// ExpectRead implements api.Replacement. It renews the confirmation well before that expires, so
// steady reads never wait for it.
func (r *Replacement) ExpectRead() {
	if r.confirmedWithin(alarmsMaxAge/2) || r.checking.Load() != nil || r.active(alarmid.Fence) {
		return
	}
	done := make(chan struct{})
	if !r.checking.CompareAndSwap(nil, &done) {
		return
	}
	go func() {
		_, _ = r.check(context.Background()) // after a failure, each read checks for itself
		r.checking.Store(nil)
		close(done)
	}()
}

// CheckRead implements api.Replacement.
func (r *Replacement) CheckRead(ctx context.Context) error {
	if reqctx.AcceptsStale(ctx) {
		return nil
	}
	alarms, err := r.alarms(ctx)
	if hasAlarm(alarms, alarmid.Cutover) {
		return errReplaced
	}
	return err
}

// alarms returns the active alarms. It checks them first if this member could have missed a
// migration's cutover alarm. That is possible while the cluster is fenced, or if the last check is
// so old that the member may have been paused or partitioned since.
func (r *Replacement) alarms(ctx context.Context) ([]*kvdpb.Alarm, error) {
	if done := r.checking.Load(); done != nil && !r.confirmedWithin(alarmsMaxAge) {
		select {
		case <-*done:
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
	if r.confirmedWithin(alarmsMaxAge) && !r.active(alarmid.Fence) {
		return r.Placement.ActiveAlarms(), nil
	}
	return r.check(ctx)
}

func (r *Replacement) check(ctx context.Context) ([]*kvdpb.Alarm, error) {
	began := timeutil.MonoNow()
	wait, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	alarms, err := r.Placement.CurrentAlarms(wait)
	if err != nil {
		return nil, cmp.Or(status.FromContextError(ctx.Err()).Err(), rpctypes.ErrGRPCTimeout)
	}
	// This member may never apply the alarms that another member has reported.
	if !hasAlarm(alarms, alarmid.Fence) && !hasAlarm(alarms, alarmid.Cutover) {
		r.confirmed.Store(began)
	}
	return alarms, nil
}

func (r *Replacement) confirmedWithin(age time.Duration) bool {
	last := r.confirmed.Load()
	return last != 0 && timeutil.MonoSince(last) < age
}

func (r *Replacement) active(id uint64) bool { return hasAlarm(r.Placement.ActiveAlarms(), id) }

func hasAlarm(alarms []*kvdpb.Alarm, id uint64) bool {
	return slices.ContainsFunc(alarms, func(a *kvdpb.Alarm) bool { return a.Member == id })
}
