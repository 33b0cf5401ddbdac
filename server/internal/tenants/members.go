package tenants

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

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
	// stepAdd and stepRemove change the tenant's own member list. The other steps update the
	// tenant's record in the host cluster.
	stepAdd
	stepRemove
	stepNoteReplica
	stepSeated
	stepGone
)

// nextStep returns the next membership step for tenant t and the member that it concerns. It
// compares the tenant's record with v, the view of the tenant's sequencer. A leaving member is
// removed only after the joining members have caught up.
//
// A joining member has caught up when it votes, or when it has published its name but the zone rule
// denies it a vote. With three zones, that rule denies a fourth vote until the leaving member is
// removed, so waiting for the vote would never end.
//
// refused is the member whose removal has just failed, or 0. The other members are then handled
// first: the removal may have failed because another leaving member is down, so that quorum depends
// on this one.
func nextStep(t *kvdpb.Tenant, v *clusterstate.View, votes func(replica uint64) bool, refused uint64) (memberStep, uint64) {
	var again uint64
	joins := slices.ContainsFunc(t.Seats, func(s *kvdpb.Seat) bool { return s.State == kvdpb.Seat_JOINING })
	for i, seat := range t.Seats {
		id := t.ClusterId + uint64(i) + 1
		m, leaves := v.Member(id), seat.State == kvdpb.Seat_LEAVING || seat.State == kvdpb.Seat_GONE
		switch {
		case leaves && m != nil && (!joins || m.Name == ""): // a member that never started may block the join
			if id > refused {
				return stepRemove, id
			}
			again = cmp.Or(again, id)
		case seat.State == kvdpb.Seat_GONE:
		case v.Removed(id), leaves && v.Peer(id) == nil:
			return stepGone, id
		case seat.State != kvdpb.Seat_JOINING || v.Departs(id):
		case m == nil:
			return stepAdd, id
		case seat.Replica == 0:
			return stepNoteReplica, id
		case m.Name != "" && (!m.Votes || votes(m.Replica)):
			return stepSeated, id
		}
	}
	if again != 0 {
		return stepRemove, again
	}
	return stepNone, 0
}

// take carries out the membership step for member id. It runs on the tenant's sequencer.
func (step memberStep) take(ctx context.Context, hostCluster, own *placement.Node, t *kvdpb.Tenant, id uint64) (err error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	switch step {
	case stepAdd:
		_, err = own.AddMember(ctx, &kvdpb.Member{Id: id, PeerUrls: []string{clusterstate.SeatURL(t, id)}}, 0)
		return err
	case stepRemove:
		_, err = own.RemoveMember(ctx, id)
		return err
	}
	// Catch up first: this member may have lost the sequencer role and missed the last membership
	// change.
	if err := own.Barrier(ctx); err != nil {
		return err
	}
	v := own.View()
	if step == stepSeated && !v.Member(id).GetVotes() && !own.Ready(ctx, id) {
		return errors.New("the new member has not caught up")
	}
	return changeSeat(ctx, hostCluster, t.Number, id, func(seat *kvdpb.Seat) bool {
		switch {
		case step == stepGone && v.Peer(id) == nil:
			seat.State = kvdpb.Seat_GONE
		case step == stepNoteReplica && v.Member(id) != nil:
			seat.Replica = v.Member(id).Replica
		case step == stepSeated && seat.State == kvdpb.Seat_JOINING:
			seat.State = kvdpb.Seat_SEATED
		default:
			return false
		}
		return true
	})
}
