package fence

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/alarmid"
)

// State lists the CORRUPT alarms of a cluster.
type State struct {
	// Raised and Sealed report the alarms alarmid.Fence and alarmid.Cutover.
	Raised, Sealed bool
	// Claims identify the fence's owner. There are several while attempts compete.
	Claims []uint64
	// corrupt lists the members that have a real alarm.
	corrupt []uint64
}

// Stands reports whether any alarm of a migration blocks the cluster's writes.
func (s State) Stands() bool { return s.Raised || s.Sealed || len(s.Claims) > 0 }

// Unclaimed reports whether there is a fence that names no owner.
func (s State) Unclaimed() bool { return s.Stands() && len(s.Claims) == 0 }

// RollingBack reports whether the fence is that of a rollback that cannot have handed over yet.
func (s State) RollingBack() bool {
	return !s.Sealed && len(s.Claims) > 0 && !slices.ContainsFunc(s.Claims, alarmid.Forward.Has)
}

// Read returns the state of a cluster's fence.
func Read(ctx context.Context, client *clientv3.Client) (s State, _ error) {
	alarms, err := (&fence{client: client}).alarms(ctx)
	for _, alarm := range alarms {
		switch id := alarm.MemberID; {
		case alarm.Alarm != etcdserverpb.AlarmType_CORRUPT:
		case id == alarmid.Fence:
			s.Raised = true
		case id == alarmid.Cutover:
			s.Sealed = true
		case alarmid.IsClaim(id):
			s.Claims = append(s.Claims, id)
		default:
			s.corrupt = append(s.corrupt, id)
		}
	}
	return s, err
}

// Owner describes the fences that a command may take over or lift.
type Owner struct {
	// Claim identifies the command's own attempt. It is 0 if the command raises no fence.
	Claim uint64
	// Earlier, if set, recognizes the claims of the same migration's earlier attempts.
	Earlier func(claim uint64) bool
	// Shared, if set, recognizes claims that a copy of the cluster could have raised too. Such a
	// fence counts as the owner's only until it is sealed, because the copy may then take over.
	Shared func(claim uint64) bool
	// Unclaimed means that a fence without a claim may be the owner's.
	Unclaimed bool
	// UntilSealed limits Unclaimed to a fence that is not sealed, for the same reason as Shared.
	UntilSealed bool
	// InFlight is set after a request to raise an alarm has failed, because it may still apply.
	InFlight bool
}

// ErrForeign means that a cluster has a fence that the command must leave in place.
var ErrForeign = errors.New("another cluster may have taken over")

func (o *Owner) owns(claim uint64) bool {
	return claim == o.Claim || o.Earlier != nil && o.Earlier(claim)
}

// Check returns an error that wraps ErrForeign, unless there is no fence or it is the owner's.
func (o *Owner) Check(s State) error {
	if s.Unclaimed() && !o.Unclaimed {
		return fmt.Errorf("the fence belongs to another migration, so %w", ErrForeign)
	}
	if s.Unclaimed() && o.UntilSealed && s.Raised && s.Sealed {
		return fmt.Errorf("the fence names no owner and its cutover reached the last step, so %w", ErrForeign)
	}
	for _, claim := range s.Claims {
		switch {
		case o.owns(claim):
		case o.Shared == nil || !o.Shared(claim):
			return fmt.Errorf("the fence belongs to another migration (alarm %x), so %w", claim, ErrForeign)
		case s.Sealed:
			return fmt.Errorf("the fence (alarm %x) may belong to a copy or an earlier incarnation of this cluster, so %w", claim, ErrForeign)
		}
	}
	return nil
}

// Acquire raises the fence, or takes it over from an earlier attempt, and reports whether that
// attempt had sealed it. Writes in flight may still apply. After an error, call Lift.
func (o *Owner) Acquire(ctx context.Context, client *clientv3.Client) (sealed bool, _ error) {
	s, err := o.read(ctx, client)
	if err != nil {
		return false, err
	}
	if len(s.corrupt) > 0 {
		return false, &CorruptError{Members: s.corrupt}
	}
	f := fence{client: client}
	o.Unclaimed, o.UntilSealed = true, false // a failure may leave only the first alarm
	if err := f.change(ctx, etcdserverpb.AlarmRequest_ACTIVATE, alarmid.Fence, o.Claim); err != nil {
		o.InFlight = true
		return false, err
	}
	if s, err = o.read(ctx, client); err != nil {
		return false, err
	}
	earlier := slices.DeleteFunc(s.Claims, func(claim uint64) bool { return claim == o.Claim })
	return s.Sealed, f.change(ctx, etcdserverpb.AlarmRequest_DEACTIVATE, earlier...)
}

func (o *Owner) read(ctx context.Context, client *clientv3.Client) (State, error) {
	s, err := Read(ctx, client)
	if err != nil {
		return s, err
	}
	return s, o.Check(s)
}

// Lift unblocks writes and lease renewals. It does nothing if there is no fence. If the fence has
// another owner, Lift only withdraws this owner's claims, and returns ErrForeign.
func (o *Owner) Lift(ctx context.Context, client *clientv3.Client) error {
	f := fence{client: client}
	for {
		s, err := o.read(ctx, client)
		own := slices.DeleteFunc(slices.Clone(s.Claims), func(claim uint64) bool { return !o.owns(claim) })
		if err == nil && s.Stands() {
			alarms := append(s.Claims, alarmid.Fence)
			if len(own) == len(s.Claims) { // otherwise, a seal would come from a copy of the cluster
				alarms = slices.Insert(alarms, 0, alarmid.Cutover)
			}
			return f.change(ctx, etcdserverpb.AlarmRequest_DEACTIVATE, alarms...)
		}
		if len(own) == 0 {
			return err
		}
		// Check again afterward: if the competitor has withdrawn too, the fence has no owner left.
		if err := f.change(ctx, etcdserverpb.AlarmRequest_DEACTIVATE, own...); err != nil {
			return err
		}
	}
}
