package tenant

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// stepTimeout limits one change of a tenant's members.
const stepTimeout = 10 * time.Second

// memberStep is one step toward making a tenant's actual members match the members (seats) that its
// record in the host cluster lists.
type memberStep uint8

const (
	stepNone memberStep = iota
	// stepAdd, stepPromote and stepRemove change the tenant's own member list. The other steps
	// update the tenant's record in the host cluster.
	stepAdd
	stepPromote
	stepRemove
	stepNoteReplica
	stepAwaitPromotion
	stepJoined
	stepGone
)

// nextStep returns the next step that makes the members of tenant t match its record, and the
// member that the step concerns. v is the tenant's cluster state, as the tenant's sequencer sees
// it. A leaving member is removed only after the joining members have caught up.
//
// A joining member counts as caught up once it is a voter. It also counts once it has published its
// name, if the tenant keeps it a non-voter in order to balance the votes across zones. With three
// zones, there is no fourth voter until the leaving member is removed, so waiting for the new
// member's vote would never end.
//
// hosts is the state of the host cluster. A member on a learner joins as a learner and replaces no
// other member.
//
// The parameter refused is the member whose removal has just failed, or 0. The other members are
// then handled first. The removal may have failed because another leaving member is down, so that
// quorum depends on the refused member.
func nextStep(t *kvdpb.Tenant, hosts, v *clusterstate.View, votes func(replica uint64) bool, refused uint64) (memberStep, uint64) {
	var again uint64
	onLearner := func(s *kvdpb.Seat) bool { return hosts.Peer(s.Host).GetLearner() }
	joins := slices.ContainsFunc(t.Seats, func(s *kvdpb.Seat) bool { return s.State == kvdpb.Seat_JOINING && !onLearner(s) })
	for i, tenantMember := range t.Seats {
		id := t.ClusterId + uint64(i) + 1
		m, leaves := v.Member(id), tenantMember.State == kvdpb.Seat_LEAVING || tenantMember.State == kvdpb.Seat_GONE
		switch {
		case leaves && m != nil && (!joins || m.Name == ""): // a member that never started may block the join
			if id > refused {
				return stepRemove, id
			}
			again = cmp.Or(again, id)
		case tenantMember.State == kvdpb.Seat_GONE:
		case v.Removed(id) && hosts.Departs(tenantMember.Host) && rebuilding(v):
		case v.Removed(id), leaves && v.Peer(id) == nil:
			return stepGone, id
		case tenantMember.State != kvdpb.Seat_JOINING || v.Departs(id):
		case m == nil:
			return stepAdd, id
		case tenantMember.Replica == 0:
			return stepNoteReplica, id
		case m.Name == "" || m.Promoting:
		case m.Learner && !onLearner(tenantMember):
			return stepPromote, id
		case m.Learner:
			if !tenantMember.AwaitsPromotion && !joins && len(v.Missing(id)) == 0 {
				return stepAwaitPromotion, id
			}
		case !m.Votes || votes(m.Replica):
			return stepJoined, id
		}
	}
	if again != 0 {
		return stepRemove, again
	}
	return stepNone, 0
}

// rebuilding reports whether one of a tenant's shards is still short of the replicas that the
// tenant's members can hold. The record keeps a member on a removed host until then, because other
// hosts learn only from the record that the tenant is weakened (see tenantCopies.complete).
func rebuilding(v *clusterstate.View) bool {
	wanted := v.WantedReplicas()
	return slices.ContainsFunc(v.Map.Live(), func(d *kvdpb.Descriptor) bool {
		return replication.Weaker(replication.Voters(d, func(id uint64) bool { return v.Member(id) != nil }), wanted)
	})
}

// take carries out the membership step for member id. It runs on the tenant's sequencer.
func (step memberStep) take(ctx context.Context, hostCluster, own *placement.Node, t *kvdpb.Tenant, id uint64) (err error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	switch step {
	case stepAdd:
		learner := hostCluster.View().Peer(clusterstate.TenantMemberOf(t, id).Host).GetLearner()
		_, err = own.AddMember(ctx, &kvdpb.Member{Id: id, PeerUrls: []string{clusterstate.TenantMemberURL(t, id)}, Learner: learner}, uint64(len(t.Seats)))
		return err
	case stepPromote:
		_, err = own.PromoteMember(ctx, id)
		return err
	case stepRemove:
		_, err = own.RemoveMember(ctx, id)
		return err
	}
	// Catch up with the tenant's cluster state first. This member may no longer be the sequencer,
	// and may then have missed the last membership change.
	if err := own.Barrier(ctx); err != nil {
		return err
	}
	v := own.View()
	if step == stepJoined && !v.Member(id).GetVotes() && !own.Ready(ctx, id) {
		return errors.New("the new member has not caught up")
	}
	return changeMember(ctx, hostCluster, t.Number, id, func(tenantMember *kvdpb.Seat) bool {
		switch {
		case step == stepGone && v.Peer(id) == nil:
			tenantMember.State = kvdpb.Seat_GONE
		case step == stepNoteReplica && v.Member(id) != nil:
			tenantMember.Replica = v.Member(id).Replica
		case step == stepJoined && tenantMember.State == kvdpb.Seat_JOINING:
			tenantMember.State, tenantMember.AwaitsPromotion = kvdpb.Seat_SEATED, false
		case step == stepAwaitPromotion && tenantMember.State == kvdpb.Seat_JOINING:
			tenantMember.AwaitsPromotion = true
		default:
			return false
		}
		return true
	})
}
