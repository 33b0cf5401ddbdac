package placement

import (
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// absences maps each disconnected member to the time at which it was first seen disconnected.
type absences map[uint64]time.Time

// observeMembers records which members are connected now.
func (a absences) observeMembers(members []*kvdpb.Member, alive func(uint64) bool, now time.Time) {
	for _, m := range members {
		if _, noted := a[m.Id]; alive(m.Id) {
			delete(a, m.Id)
		} else if !noted {
			a[m.Id] = now
		}
	}
}

// away reports whether a member has been disconnected for at least the given duration.
func (a absences) away(member uint64, now time.Time, long time.Duration) bool {
	since, gone := a[member]
	return gone && now.Sub(since) >= long
}

// Absences returns the time at which each disconnected member lost its connection to this member.
// No time is earlier than this member's start. Removed members are omitted.
func (n *Node) Absences() map[uint64]time.Time {
	a, members := &n.scheduler.times, n.Members()
	a.Lock()
	defer a.Unlock()
	// Update the absences first, because the scheduler may not have noticed a disconnect or
	// reconnect yet.
	was := len(a.absences)
	a.absences.observeMembers(members, n.cfg.Alive, time.Now())
	if len(a.absences) > was {
		n.scheduler.lost.signal()
	}
	return a.absences.among(members)
}

// among returns the disconnect time of each of the given members that is disconnected.
func (a absences) among(members []*kvdpb.Member) map[uint64]time.Time {
	missed := map[uint64]time.Time{}
	for _, m := range members {
		if since, gone := a[m.Id]; gone {
			missed[m.Id] = since
		}
	}
	return missed
}
