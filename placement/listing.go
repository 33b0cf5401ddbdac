package placement

import (
	"slices"
	"time"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ListedMembers returns the member list that clients see. Unlike Members, it shows a promotion or a
// removal only once it is complete.
func (n *Node) ListedMembers() []*kvdpb.Member { return n.View().Listed(n.alive) }

// lists reports whether clients see a member in the member list.
func (l *local) lists(v *clusterstate.View, id uint64) bool {
	return slices.ContainsFunc(v.Listed(l.alive), func(m *kvdpb.Member) bool { return m.Id == id })
}

// alive reports whether a member is running.
func (l *local) alive(member uint64) bool { return member == l.cfg.Member || l.cfg.Alive(member) }

// unlistGrace is how long a removed member that is down stays listed. Its replicas are usually
// dropped sooner. Until then, they count toward the size of each quorum.
const unlistGrace = 2 * time.Second

// nextListing returns the next step toward showing clients a finished promotion or removal, or nil.
// waiting is true if such a step may become due without a change of the cluster state.
func (k *groupKeeper) nextListing(v *clusterstate.View, g multiraft.Membership) (step *groupStep, waiting bool) {
	for _, m := range v.Members {
		if m.Promoting && promoted(v, g, m) {
			return &groupStep{groupFinishPromotion, m}, true
		}
		waiting = waiting || m.Promoting
	}
	listed, now := slices.DeleteFunc(slices.Clone(v.Departing), (*kvdpb.Member).GetUnlisted), time.Now()
	k.dispensable = k.dispensable.among(listed)
	k.dispensable.observeMembers(listed, func(id uint64) bool {
		return !v.Dispensable(id, k.alive) || k.cfg.MayReturn != nil && k.cfg.MayReturn(id)
	}, now)
	for _, m := range listed {
		switch _, votes := g.Voters[m.Replica]; {
		case !k.dispensable.away(m.Id, now, unlistGrace):
		case votes && !k.alive(m.Id): // its vote would make the quorum larger than clients expect
			return &groupStep{groupRemove, m}, true
		default:
			return &groupStep{groupUnlist, m}, true
		}
	}
	return nil, waiting || len(listed) > 0
}

// promoted reports whether a former learner votes in all Raft groups that need it. g is the
// membership of the placement group.
func promoted(v *clusterstate.View, g multiraft.Membership, m *kvdpb.Member) bool {
	_, votes := g.Voters[m.Replica]
	return (votes || !m.Votes) && len(v.Missing(m.Id)) == 0 && !slices.ContainsFunc(v.Tenants(), func(t *kvdpb.Tenant) bool {
		_, seat := clusterstate.TenantMemberOn(t, m.Id)
		return seat.GetAwaitsPromotion() && seat.State == kvdpb.Seat_JOINING
	})
}
