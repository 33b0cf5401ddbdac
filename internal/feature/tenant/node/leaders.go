package node

import (
	"context"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxTransfersPerTick limits the leadership transfers that a host starts in one tick.
	maxTransfersPerTick = 4
	// leadSlack is how many more tenants one host may lead than another host before leaderships are
	// transferred. Only tenants with a member on both hosts count. A host that leads many tenants
	// gets a larger tolerance: a fifth of the number that it leads. The tolerance lets a few
	// leaders stay where an operator has put them.
	leadSlack = 4
)

// spreadLeaders transfers tenant leaderships from this host to hosts that lead few tenants, such as
// a host that has just restarted. This balances the load, because a tenant's leader does most of
// the tenant's work. When it compares two hosts, it counts only the tenants that have a member on
// both, because both hosts know those tenants' leaders.
//
// Nothing is transferred while tenant members are waiting to start, because their leaders are not
// known yet. Nothing is transferred while Raft is overloaded, because each failed transfer pauses
// its tenant.
func (k *supervisor) spreadLeaders(all []*localSeat) {
	if len(k.startSlots) == cap(k.startSlots) || k.cfg.Overloaded() {
		return
	}
	var led []*localSeat
	surplus := map[uint64]int{}
	for _, l := range all {
		seat := l.serving()
		if seat == nil {
			continue
		}
		t := l.record.Load()
		if leader := seat.Placement().SequencerMember(); leader != l.member {
			surplus[clusterstate.SeatOf(t, leader).GetHost()]--
			continue
		}
		led = append(led, l)
		for member, other := range clusterstate.Seats(t) {
			if member != l.member {
				surplus[other.Host]++
			}
		}
	}
	handed := 0
	for _, l := range led {
		for member, other := range clusterstate.Seats(l.record.Load()) {
			if handed == maxTransfersPerTick {
				return
			}
			if other.State == kvdpb.Seat_SEATED && surplus[other.Host] > max(leadSlack, len(led)/5) && k.cfg.Alive(other.Host) &&
				l.transferLeader(member) {
				surplus[other.Host] -= 2
				handed++
				break
			}
		}
	}
}

// transferLeader transfers the tenant's leadership to member `to` in the background, if that member
// is ready. It returns false if the local tenant member is not serving or already has a background
// task.
func (l *localSeat) transferLeader(to uint64) bool {
	return l.background(func(ctx context.Context, seat Seat) {
		ctx, cancel := context.WithTimeout(ctx, stepTimeout)
		defer cancel()
		if own := seat.Placement(); !own.Leaves(to) && own.FitToLead(ctx, to) {
			if err := own.MoveSequencer(ctx, to); err != nil {
				l.log().Debug("failed to transfer the leadership of a tenant", zap.Error(err))
			}
		}
	})
}
