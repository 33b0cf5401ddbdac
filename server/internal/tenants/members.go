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

// memberStep is one step toward matching a tenant's members and the seats in its record.
type memberStep uint8

const (
	stepNone memberStep = iota
	// stepAdd and stepRemove change the tenant's members. The other steps change its record.
	stepAdd
	stepRemove
	stepNoteReplica
	stepSeated
	stepGone
)

// nextStep decides from a tenant's record and the view of the tenant's sequencer. A leaving seat is
// removed only after the joining seats have caught up.
//
// A joining seat has caught up when it votes, or when it has published its name and the zone rule
// withholds its vote. The rule withholds the fourth vote in three zones, and grants it as soon as
// the leaving seat is removed, so waiting for that vote would never end.
//
// refused is the member whose removal has just failed, or 0. The other seats then come first: a
// running member cannot be removed while quorum depends on it because another leaving one is down.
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

// take carries out a step. It runs on the tenant's sequencer.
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
	// A deposed sequencer may have missed the last membership change.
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
