package placement

import (
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// lostAfter is how long a member must be gone before replicas that are joining on it are given up.
const lostAfter = time.Minute

// absences remembers since when members are not connected.
type absences map[uint64]time.Time

// look records which members are connected now.
func (a absences) look(members []*kvdpb.Member, alive func(uint64) bool, now time.Time) {
	for _, m := range members {
		if _, noted := a[m.Id]; alive(m.Id) {
			delete(a, m.Id)
		} else if !noted {
			a[m.Id] = now
		}
	}
}

// lost reports whether a member has been gone for long.
func (a absences) lost(member uint64, now time.Time) bool { return a.away(member, now, lostAfter) }

// away reports whether a member has been gone for at least so long.
func (a absences) away(member uint64, now time.Time, long time.Duration) bool {
	since, gone := a[member]
	return gone && now.Sub(since) >= long
}

// Absences returns since when each other member has been disconnected from this one, at the
// earliest since this member's start. Removed members are omitted.
func (n *Node) Absences() map[uint64]time.Time {
	a, members := &n.scheduler.attendance, n.Members()
	a.Lock()
	defer a.Unlock()
	if n.cfg.Alive != nil {
		// The scheduler may not have heard of a loss or a return.
		was := len(a.absences)
		if a.absences.look(members, n.cfg.Alive, time.Now()); len(a.absences) > was {
			n.scheduler.lost.signal()
		}
	}
	return a.absences.among(members)
}

// among returns the absences of the given members.
func (a absences) among(members []*kvdpb.Member) map[uint64]time.Time {
	missed := map[uint64]time.Time{}
	for _, m := range members {
		if since, gone := a[m.Id]; gone {
			missed[m.Id] = since
		}
	}
	return missed
}
