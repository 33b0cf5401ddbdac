package placement

import (
	"context"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// RaiseAlarm activates an alarm on all members. It returns after this member has applied the alarm.
func (n *Node) RaiseAlarm(ctx context.Context, a *kvdpb.Alarm) error {
	return n.updates.updateAndWait(ctx, &kvdpb.RaiseAlarm{Alarm: a})
}

// ClearAlarm deactivates an alarm on all members. If anyCause is true, it clears all alarms with
// the same member and type, whatever their cause. When it returns, this member has applied the
// change.
func (n *Node) ClearAlarm(ctx context.Context, a *kvdpb.Alarm, anyCause bool) error {
	return n.updates.updateAndWait(ctx, &kvdpb.ClearAlarm{Alarm: a, AnyCause: anyCause})
}

// SetDowngrade records the downgrade target version. An empty target cancels the downgrade.
func (n *Node) SetDowngrade(ctx context.Context, target string) error {
	return n.updates.updateAndWait(ctx, &kvdpb.Downgrade{Target: target})
}

// updateAndWait commits a change and waits until this member has applied it.
func (u *updater) updateAndWait(ctx context.Context, change any) error {
	if _, _, err := u.update(ctx, clusterstate.Command(change)); err != nil {
		return err
	}
	return u.Barrier(ctx)
}

// ActiveAlarms returns the active alarms as applied by this member. The caller must not modify
// them.
func (n *Node) ActiveAlarms() []*kvdpb.Alarm { return n.View().Alarms }

// Downgrade returns the downgrade target version, or an empty string.
func (n *Node) Downgrade() string { return n.View().Downgrade.GetTarget() }
