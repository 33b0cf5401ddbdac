package migrate

import (
	"cmp"
	"context"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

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
	Level     func() version.Level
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
	return r.checkRead(ctx, auth.Fenced(ctx))
}

func (r *Replacement) checkRead(ctx context.Context, fenced bool) error {
	if reqctx.AcceptsStale(ctx) {
		return nil
	}
	alarms, err := r.alarms(ctx, fenced)
	if hasAlarm(alarms, alarmid.Cutover) {
		return errReplaced
	}
	return err
}

// alarms returns the migration alarms for a request. fenced is set if the sequencer had one
// when it handled the request. If it had none, no message is needed.
func (r *Replacement) alarms(ctx context.Context, fenced bool) ([]*kvdpb.Alarm, error) {
	if !fenced && !clusterstate.Fenced(r.Placement.ActiveAlarms()) {
		return nil, nil
	}
	wait, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	alarms, err := r.Placement.CurrentAlarms(wait)
	if err != nil {
		return nil, cmp.Or(status.FromContextError(ctx.Err()).Err(), rpctypes.ErrGRPCTimeout)
	}
	return alarms, nil
}

func (r *Replacement) active(id uint64) bool { return hasAlarm(r.Placement.ActiveAlarms(), id) }

func hasAlarm(alarms []*kvdpb.Alarm, id uint64) bool {
	return slices.ContainsFunc(alarms, func(a *kvdpb.Alarm) bool { return a.Member == id })
}
