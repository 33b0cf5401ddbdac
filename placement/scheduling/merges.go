package scheduling

import (
	"slices"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Absorb counts the merge of a shard into its left neighbor as finished: the shard's replicas no
// longer add to their members' replica counts. Call it at most once per shard.
func (s *Plan) Absorb(shard uint64) {
	d := s.view.Map.ByID(shard)
	if d == nil {
		return
	}
	s.absorbed = append(s.absorbed, d)
	replaced := d.Changing().GetReplaces()
	for _, r := range d.Replicas {
		if (!r.Leaving || r.Rebuild) && r.Replica != replaced {
			s.stateOf(r.Member).replicas--
		}
	}
	s.sortReceivers()
}

// finishMerges counts the moves that the merges have yet to start as finished, so that no move for
// disk space is undone when they are. Call it only after the merges and the repairs have had their
// turn, because it sets aside the space that they use.
func (s *Plan) finishMerges() {
	live := s.view.Map.Live()
	for _, right := range s.absorbed {
		i := slices.Index(live, right)
		if i <= 0 {
			continue
		}
		left, item, replaced := live[i-1], s.capacity.Shard(right.Shard), right.Changing().GetReplaces()
		for _, r := range right.Replicas {
			if left.ReplicaOn(r.Member) == nil && !r.Leaving && r.Replica != replaced {
				s.capacity.Remove(r.Member, item)
			}
		}
		for _, r := range left.Replicas {
			if right.ReplicaOn(r.Member) == nil {
				s.capacity.Add(r.Member, item)
			}
		}
	}
	s.absorbed = nil
}

// Fits reports whether a member has the space for a copy of a shard. known is false if the member
// has not reported its space.
func (s *Plan) Fits(d *kvdpb.Descriptor, member uint64) (fits, known bool) {
	return s.fits(d, s.stateOf(member)), !s.measure() || s.capacity.Measured(member)
}

// MoveToMerge adds the move of an absorbed shard's replica to the plan, and returns its command.
func (s *Plan) MoveToMerge(d *kvdpb.Descriptor, from, to uint64) *kvdpb.PlacementCommand {
	s.stateOf(from).replicas++ // an absorbed shard counts on neither member
	s.stateOf(to).replicas--
	s.add(d, s.stateOf(to), d.ReplicaOn(from), "a merge needs both shards on the same members")
	return s.commands[len(s.commands)-1]
}

// NextMergeMove chooses the next replica of the right shard to move to a member of the left shard.
// It picks the move that leaves the fewest replicas in the same zone. from is 0 if no replica has
// to leave, and to is 0 if no member lacks one.
func NextMergeMove(v *clusterstate.View, left, right *kvdpb.Descriptor) (from, to uint64) {
	givers, takers := unmatchedMembers(right, left), unmatchedMembers(left, right)
	if len(givers) > 0 {
		from = givers[0]
	}
	if len(takers) > 0 {
		to = takers[0]
	}
	// added returns by how much a move increases the number of replica pairs that share a zone.
	added := func(from, to uint64) int {
		if v.Zone(from) == v.Zone(to) {
			return 0
		}
		return v.Neighbours(right, to) - v.Neighbours(right, from)
	}
	for _, giver := range givers {
		for _, taker := range takers {
			if added(giver, taker) < added(from, to) {
				from, to = giver, taker
			}
		}
	}
	return from, to
}

// unmatchedMembers returns the members that have a replica of a, but no replica of b with the same
// voting status.
func unmatchedMembers(a, b *kvdpb.Descriptor) (members []uint64) {
	for _, r := range a.Replicas {
		if other := b.ReplicaOn(r.Member); other == nil || other.NonVoting != r.NonVoting {
			members = append(members, r.Member)
		}
	}
	return members
}
