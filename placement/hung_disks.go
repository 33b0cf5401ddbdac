package placement

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
)

// A member whose disk hangs stays connected, but stores nothing. The scheduler therefore counts it
// as down. The member itself measures how long its oldest write has been blocked, so that time
// survives a change of leader, and restarts whenever a slow disk finishes a write.
//
// Invariant: a connected member is repaired only after it has reported a hang of at least
// repair-after-seconds. The reported time is never extrapolated.

// hangExpiry is how long the report of a connected member counts. The leader's health checks renew
// it much sooner.
const hangExpiry = time.Minute

// hang is a member's report that one of its writes had been blocked for the given time.
type hang struct {
	blocked  time.Duration
	received time.Time
}

// hangs holds the latest report of each member whose disk hangs.
type hangs map[uint64]hang

// addTo counts the members as down in a snapshot, and deletes the reports that no longer apply.
func (h hangs) addTo(snap *scheduler.Snapshot, now time.Time) {
	for member, report := range h {
		age := now.Sub(report.received)
		switch down, disconnected := snap.Down[member]; {
		case disconnected:
			snap.Down[member] = max(down, report.blocked+age)
		case age >= hangExpiry || snap.View.Peer(member) == nil:
			delete(h, member)
		case snap.View.Departs(member) && report.blocked < clusterstate.RepairAfter(snap.View.Settings):
			// A removed member that is down would lose its replicas before they have successors.
		default:
			snap.Down[member], snap.Hung[member] = report.blocked, true
		}
	}
}

// ObserveDisk records for how long a member says that its disk has been hanging. A duration of 0
// means that the disk works.
func (n *Node) ObserveDisk(member uint64, blocked time.Duration) {
	t := &n.scheduler.times
	t.Lock()
	defer t.Unlock()
	if blocked == 0 {
		delete(t.hangs, member)
		return
	}
	t.hangs[member] = hang{blocked, time.Now()}
	n.scheduler.lost.signal()
}

// HungDisks queries all members, and returns those whose disk hangs. Later snapshots count them as
// down.
func (n *Node) HungDisks(ctx context.Context) map[uint64]bool { return n.checkDisks(ctx, false) }

// checkDisks calls Config.CheckDisks, if there is one.
func (l *local) checkDisks(ctx context.Context, testWrite bool) map[uint64]bool {
	if l.cfg.CheckDisks == nil {
		return nil
	}
	return l.cfg.CheckDisks(ctx, testWrite)
}
