package placement

import (
	"context"
	"time"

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

// CurrentAlarms returns the alarms that were active at some time during the call. If this member
// does not catch up promptly, for example because its disk hangs, it also queries the sequencer's
// member. The caller must not modify the alarms.
func (n *Node) CurrentAlarms(ctx context.Context) ([]*kvdpb.Alarm, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	remote := make(chan []*kvdpb.Alarm, 1)
	query := func(ctx context.Context) (bool, error) {
		resp, err := n.queryAlarms(ctx)
		if resp.GetHasAlarms() {
			remote <- resp.Alarms
			cancel()
		}
		return resp.GetHasAlarms(), err
	}
	defer time.AfterFunc(n.cfg.Election/10, func() { _ = n.retry(ctx, query) }).Stop() // Barrier reports a failure
	err := n.Barrier(ctx)
	select {
	case alarms := <-remote:
		return alarms, nil
	default:
		return n.ActiveAlarms(), err
	}
}

// queryAlarms returns nil unless another member runs the sequencer.
func (l *local) queryAlarms(ctx context.Context) (*kvdpb.CaughtUpResponse, error) {
	member, _ := l.sequencer()
	if member == 0 || member == l.cfg.Member {
		return nil, nil
	}
	conn, err := l.cfg.Conn(member)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, l.cfg.Election)
	defer cancel()
	return kvdpb.NewPlacementClient(conn).CaughtUp(ctx, &kvdpb.CaughtUpRequest{})
}

// Downgrade returns the downgrade target version, or an empty string.
func (n *Node) Downgrade() string { return n.View().Downgrade.GetTarget() }
