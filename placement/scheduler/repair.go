package scheduler

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// repairCandidate is a shard with missing, surplus or misplaced replicas.
type repairCandidate struct {
	*kvdpb.Descriptor
	// staying counts the voters on members that have not been removed. healthy counts the staying
	// voters whose member is alive.
	staying, healthy int
	// departing is a voter on a removed member, and gone is a voter on a member that has been
	// unreachable for too long. Each is nil if there is no such replica.
	departing, gone *kvdpb.Replica
	// promoted is a non-voting replica on a running member that is no longer a learner. needless is
	// a non-voting replica that must be removed.
	promoted, needless *kvdpb.Replica
}

// examine classifies the replicas of a shard. ok is false if the shard needs no repair.
func (s *ShardPlan) examine(d *kvdpb.Descriptor) (p repairCandidate, ok bool) {
	p.Descriptor = d
	for _, r := range d.Replicas {
		st := s.stateOf(r.Member)
		switch {
		case r.Learner:
			s.examineNonVoting(&p, r)
			continue
		case !st.belongs:
			if p.departing == nil || s.dead(r.Member) || s.stateOf(p.departing.Member).alive && !st.alive {
				p.departing = r
			}
			continue
		case st.alive:
			p.healthy++
		case st.gone:
			p.gone = r
		}
		p.staying++
	}
	return p, cmp.Or(p.departing, p.gone, p.promoted, p.needless) != nil || p.staying != s.target || s.pickLearner(d) != nil
}

// examineNonVoting classifies a replica that was added to a learner.
func (s *ShardPlan) examineNonVoting(p *repairCandidate, r *kvdpb.Replica) {
	switch st := s.stateOf(r.Member); {
	case !st.belongs, st.gone, st.learner && s.planned == s.target, s.view.Corrupt(p.Shard, r.Member):
		p.needless = r
	case !st.learner && st.alive:
		p.promoted = r
	}
}

// repair is the rule that gives every shard its replica count on running members. It starts with
// the shards that have the fewest healthy replicas:
//
//   - A replica on a removed member that is down is dropped if the shard has a quorum without it.
//   - A replica on a member that is gone is moved, on the same condition. It stays until its
//     successor votes, because that member may return with its data during the copy.
//   - An under-replicated shard gets a new replica.
//   - A replica on a removed member that is still running is moved, or dropped if no member can
//     receive it.
//   - A removed member whose data does not fit elsewhere loses no replica until it is gone.
//   - An over-replicated shard loses a replica.
//   - Learners get the replicas that they will need as voters (see View.PlannedReplicas).
func (s *ShardPlan) repair() {
	s.markRemovals()
	s.limitRise()
	if len(s.commands) > 0 || !s.repairs() {
		return
	}
	var candidates []repairCandidate
	for _, d := range s.view.Map.Live() {
		if p, ok := s.examine(d); ok && clusterstate.Doing(s.view.Map, d) == "" {
			candidates = append(candidates, p)
		} else if r := d.Changing(); r.GetJoining() && s.weakenedByDeadVoters(d) {
			// A shard has one change at a time, and the copy may take hours.
			s.remove(d, r, "the copy delays the removal of a member that is down")
		}
	}
	slices.SortFunc(candidates, func(a, b repairCandidate) int {
		return cmp.Or(cmp.Compare(a.healthy, b.healthy), cmp.Compare(a.Shard, b.Shard))
	})
	for i := range candidates {
		if p := &candidates[i]; !s.followMembership(p) && len(s.commands) < s.budget {
			s.repairShard(p)
		}
	}
}

// weakenedByDeadVoters reports whether a shard would survive more failures if its voters on removed
// members that are down were dropped.
func (s *ShardPlan) weakenedByDeadVoters(d *kvdpb.Descriptor) bool {
	all, dead := replication.Voters(d, func(uint64) bool { return true }), replication.Voters(d, s.dead)
	left := replication.Tolerates(all) - dead
	return left >= 0 && left < replication.Tolerates(all-dead)
}

// dead reports whether a member was removed, is down, and is not expected to return.
func (s *ShardPlan) dead(member uint64) bool {
	st := s.stateOf(member)
	return !st.belongs && !st.alive && !s.view.AwaitsSpace(member) && (s.mayReturn == nil || !s.mayReturn(member))
}

// followMembership plans the changes that a promotion or the removal of a dead member waits for.
// They copy no data, so they do not queue behind the copies in progress. It returns false if the
// shard needs no such change.
func (s *ShardPlan) followMembership(p *repairCandidate) bool {
	dead := p.departing != nil && s.dead(p.departing.Member)
	switch {
	case !dead && p.promoted == nil && p.needless == nil:
		return false
	case len(s.commands) >= s.budget+maxWithoutCopy:
	case dead:
		if s.survives(p.Descriptor, p.departing) {
			s.remove(p.Descriptor, p.departing, "the member is being removed")
		}
	case p.promoted != nil && p.staying < s.target:
		s.add(p.Descriptor, s.stateOf(p.promoted.Member), p.departing, "the learner was promoted")
	default:
		s.remove(p.Descriptor, cmp.Or(p.promoted, p.needless), "the shard has no use for this non-voting replica")
	}
	return true
}

func (s *ShardPlan) repairShard(p *repairCandidate) {
	out := cmp.Or(p.departing, p.gone)
	to := s.pickReceiver(p.Descriptor, out)
	switch {
	case out != nil && !s.stateOf(out.Member).alive && !s.survives(p.Descriptor, out):
	case p.staying < s.target && to != nil:
		// Add a replica. If the shard still has a replica on a removed member (p.departing), the
		// new replica replaces it. The old replica is dropped once the new replica is a voter.
		reason := s.countReason(p)
		if p.departing != nil {
			reason = "the old member is being removed"
		}
		s.add(p.Descriptor, to, p.departing, reason)
	case p.departing != nil:
		if p.staying > 0 && (p.staying >= s.target || !s.hasReceiver(p.Descriptor) && !s.view.AwaitsSpace(p.departing.Member)) {
			s.remove(p.Descriptor, p.departing, "the member is being removed")
		}
	case p.staying > s.target && s.target > 0:
		s.remove(p.Descriptor, s.leastUseful(p.Descriptor), s.countReason(p))
	case p.gone != nil && to != nil:
		s.add(p.Descriptor, to, p.gone, fmt.Sprintf("the old member has been down for at least %v", clusterstate.RepairAfter(s.view.Settings)))
	case p.staying == s.target || !s.hasReceiver(p.Descriptor):
		if learner := s.pickLearner(p.Descriptor); learner != nil {
			s.add(p.Descriptor, learner, nil, learnerReason)
		}
	}
}

func (s *ShardPlan) countReason(p *repairCandidate) string {
	return fmt.Sprintf("the shard's replica count is %d and should be %d", p.staying, s.target)
}

// survives reports whether the shard has the quorum to remove the replica r, whose member is down.
// A majority of the shard's voters must be running, where r still counts toward the total.
// Otherwise the shard has to wait until r's member returns.
func (s *ShardPlan) survives(d *kvdpb.Descriptor, r *kvdpb.Replica) bool {
	all, up := votingReplicas(d), 0
	for _, o := range all {
		if o != r && s.stateOf(o.Member).alive {
			up++
		}
	}
	return replication.IsQuorum(up, len(all))
}

// votingReplicas returns a shard's replicas without those that were added to learners.
func votingReplicas(d *kvdpb.Descriptor) []*kvdpb.Replica {
	if !slices.ContainsFunc(d.Replicas, (*kvdpb.Replica).GetLearner) {
		return d.Replicas
	}
	return slices.DeleteFunc(slices.Clone(d.Replicas), (*kvdpb.Replica).GetLearner)
}

// pickLearner returns a learner that should receive a replica of the shard now, or nil.
func (s *ShardPlan) pickLearner(d *kvdpb.Descriptor) *memberState {
	for _, st := range s.learners {
		if s.planned > s.target && st.alive && st.incoming < maxIncoming && d.ReplicaOn(st.id) == nil && !s.exceedsQuota(d, st) {
			return st
		}
	}
	return nil
}

// pickReceiver chooses the member that gets a new replica of the shard. The parameter "out" is the
// replica to be replaced, or nil.
//
// It prefers the zones with the fewest of the shard's replicas, and picks the emptiest member
// there, or among equals the one with the fewest replicas. It returns nil if all members in those
// zones are busy receiving other replicas (maxIncoming). They will be free soon, so waiting is
// better than using another zone.
//
// It skips the members on which the shard does not fit. If it fits nowhere, the repair waits (see
// Plan.Waiting). Members that were not measured, or on which a copy has failed, come last.
func (s *ShardPlan) pickReceiver(d *kvdpb.Descriptor, out *kvdpb.Replica) (to *memberState) {
	fewest, choice := len(d.Replicas)+1, s.fitsElsewhere(d)
	for _, st := range s.receivers {
		if !st.alive || d.ReplicaOn(st.id) != nil || !s.fits(d, st) || choice && !s.promising(d, st) {
			continue
		}
		n := s.inZone(d, st.zone, out)
		if n < fewest {
			fewest, to = n, nil
		}
		if n == fewest && st.incoming < maxIncoming && (to == nil || s.rank(d, st) < s.rank(d, to)) {
			to = st
			if n == 0 && s.rank(d, st) == 0 {
				break
			}
		}
	}
	return to
}

// hasReceiver reports whether a member could take a replica of the shard, ignoring maxIncoming.
func (s *ShardPlan) hasReceiver(d *kvdpb.Descriptor) bool {
	return slices.ContainsFunc(s.receivers, func(st *memberState) bool { return st.alive && d.ReplicaOn(st.id) == nil })
}

// leastUseful is surplus for a replica that gets no successor. A removal cannot be canceled, and
// cannot finish if the other replicas have no quorum. So leastUseful tests the disks first.
func (s *ShardPlan) leastUseful(d *kvdpb.Descriptor) *kvdpb.Replica {
	chosen := s.surplus(d)
	if s.stalled == nil || !s.stateOf(chosen.Member).alive {
		return chosen
	}
	for _, r := range votingReplicas(d) {
		if s.stalled()[r.Member] {
			return r
		}
	}
	return chosen
}

// surplus returns the best replica of the shard to remove. It prefers a replica on a member that is
// down. Otherwise it picks the most loaded member in the zones that have the most replicas of the
// shard.
func (s *ShardPlan) surplus(d *kvdpb.Descriptor) *kvdpb.Replica {
	for _, r := range votingReplicas(d) {
		if !s.stateOf(r.Member).alive {
			return r
		}
	}
	return slices.MaxFunc(votingReplicas(d), func(a, b *kvdpb.Replica) int {
		x, y := s.stateOf(a.Member), s.stateOf(b.Member)
		return cmp.Or(cmp.Compare(s.inZone(d, x.zone, a), s.inZone(d, y.zone, b)),
			cmp.Compare(s.pressure(x), s.pressure(y)), cmp.Compare(x.replicas, y.replicas))
	})
}
