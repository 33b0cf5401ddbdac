package placement

import (
	"context"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// RaiseAlarm makes an alarm stand on all members. When it returns, this member
// has applied it.
func (n *Node) RaiseAlarm(ctx context.Context, a *kvdpb.Alarm) error {
	return n.updates.updateAndFollow(ctx, &kvdpb.RaiseAlarm{Alarm: a})
}

// ClearAlarm ends an alarm on all members; with anyCause all of its member and
// type. When it returns, this member has applied that.
func (n *Node) ClearAlarm(ctx context.Context, a *kvdpb.Alarm, anyCause bool) error {
	return n.updates.updateAndFollow(ctx, &kvdpb.ClearAlarm{Alarm: a, AnyCause: anyCause})
}

// SetDowngrade takes note of the version to go back to; empty ends that.
func (n *Node) SetDowngrade(ctx context.Context, target string) error {
	return n.updates.updateAndFollow(ctx, &kvdpb.Downgrade{Target: target})
}

// updateAndFollow applies a change everywhere, and returns once it shows here.
func (u *updater) updateAndFollow(ctx context.Context, change any) error {
	if _, _, err := u.update(ctx, clusterstate.Command(change)); err != nil {
		return err
	}
	return u.Barrier(ctx)
}

// StandingAlarms lists the alarms that stand, as this member has applied them.
// The caller must not change them.
func (n *Node) StandingAlarms() []*kvdpb.Alarm { return n.View().Alarms }

// Downgrade is the version that the cluster was told to go back to, empty if
// none.
func (n *Node) Downgrade() string { return n.View().Downgrade.GetTarget() }
