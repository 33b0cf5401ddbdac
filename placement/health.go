package placement

import (
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Health describes one member's connections to the other members. As in etcd, it is used to decide
// whether a membership change is safe (--strict-reconfig-check).
type Health struct {
	Self uint64
	// Connected maps each connected member to the time at which it connected.
	Connected map[uint64]time.Time
	// A connection counts as healthy only if it was established before HealthyBefore.
	HealthyBefore time.Time
}

// started returns the number of voting members, and how many of them have ever started. A member
// that has started has a name. The member with the ID except is not counted.
func started(members []*kvdpb.Member, except uint64) (voters, begun int) {
	for _, m := range members {
		if m.Learner || m.Id == except {
			continue
		}
		voters++
		if m.Name != "" {
			begun++
		}
	}
	return voters, begun
}

// healthy counts the voting members that have been connected since before h.HealthyBefore. This
// member always counts as connected.
func (h Health) healthy(members []*kvdpb.Member) int {
	n := 0
	for _, m := range members {
		since, connected := h.Connected[m.Id]
		if !m.Learner && (m.Id == h.Self || (connected && since.Before(h.HealthyBefore))) {
			n++
		}
	}
	return n
}

// MayAdd rejects a new member if too few voters would be running afterward.
func (h Health) MayAdd(members []*kvdpb.Member, learner bool) error {
	voters, begun := started(members, 0)
	// A single-member cluster may always add a second member.
	if alone := begun == 1 && voters == 1; !learner && !alone && begun < replication.Quorum(voters+1) {
		return rpctypes.ErrGRPCMemberNotEnoughStarted
	}
	if voters > 1 && h.healthy(members) < replication.Quorum(voters+1) {
		return rpctypes.ErrGRPCUnhealthy
	}
	return nil
}

// MayRemove rejects a removal if too few voters would be running afterward.
func (h Health) MayRemove(members []*kvdpb.Member, id uint64) error {
	for _, m := range members {
		if m.Id == id && m.Learner {
			return nil
		}
	}
	left, begun := started(members, id)
	if begun < replication.Quorum(left) {
		return rpctypes.ErrGRPCMemberNotEnoughStarted
	}
	// Removing a member that is down cannot break the quorum.
	if _, connected := h.Connected[id]; !connected && id != h.Self {
		return nil
	}
	voters, _ := started(members, 0)
	if h.healthy(members)-1 < replication.Quorum(voters-1) {
		return rpctypes.ErrGRPCUnhealthy
	}
	return nil
}

// MayPromote rejects a promotion if too few voters would be running afterward.
func (h Health) MayPromote(members []*kvdpb.Member) error {
	voters, begun := started(members, 0)
	if begun+1 < replication.Quorum(voters+1) {
		return rpctypes.ErrGRPCMemberNotEnoughStarted
	}
	return nil
}
