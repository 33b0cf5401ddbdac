package clusterstate

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The voters of the placement group are chosen when members join, leave or publish their zone.
// Zones exist from compatibility level 4 on.
//
// Raft cannot demote a voter, so a member never loses its vote. That leaves three ways to spread
// the voters over zones:
//   - Choose which members become voters.
//   - Leave members non-voting, even if the group has fewer than MaxVoters voters.
//   - Let the group have more than MaxVoters voters.

// maxZoneVoters is the hard limit on the number of voters in the placement group. The group
// normally has at most five (MaxVoters). It gets more only to keep its quorum when a zone is lost.
// In the worst case, five voters share a zone, and six more are needed in other zones. The value
// determines the effect of log entries, so it must never change (see bounds.go).
const maxZoneVoters = 11

// assignVotes makes members voters of the placement group while the group has room for more voters.
// It skips learners and prefers the oldest members. If members have zones, chooseByZone makes the
// choice.
func (s *State) assignVotes() {
	for _, m := range newVoters(slices.Collect(maps.Values(s.Members))) {
		next := proto.CloneOf(m)
		next.Votes = true
		s.setMember(next)
	}
}

// newVoters returns the members that assignVotes gives a vote.
func newVoters(members []*kvdpb.Member) []*kvdpb.Member {
	var voters, waiting []*kvdpb.Member
	for _, m := range members {
		switch {
		case m.Votes:
			voters = append(voters, m)
		case !m.Learner:
			waiting = append(waiting, m)
		}
	}
	slices.SortFunc(waiting, func(a, b *kvdpb.Member) int { return cmp.Compare(a.Replica, b.Replica) })
	if slices.ContainsFunc(members, func(m *kvdpb.Member) bool { return m.Zone != "" }) {
		return chooseByZone(voters, waiting)
	}
	return waiting[:min(len(waiting), max(MaxVoters-len(voters), 0))]
}

// zoned reports whether any member has a zone.
func (s *State) zoned() bool {
	for _, m := range s.Members {
		if m.Zone != "" {
			return true
		}
	}
	return false
}

// chooseByZone returns the non-voting members (from the list "waiting") that should become voters
// of the placement group. It picks each from a zone with the fewest voters. It aims for the first
// of these that is possible:
//
//   - the largest group of at most MaxVoters voters that keeps a quorum when any one zone is lost;
//   - the smallest group of more than MaxVoters voters that keeps such a quorum;
//   - a group that is filled up to MaxVoters.
func chooseByZone(voters, waiting []*kvdpb.Member) []*kvdpb.Member {
	// Skip members that were never started, because they have not published their zone.
	waiting = slices.DeleteFunc(slices.Clone(waiting), func(m *kvdpb.Member) bool { return m.Name == "" })
	// Count the voters of each zone (variable "in"), and track the largest count ("most"). A member
	// without a zone counts as its own zone.
	in, most := map[string]int{}, 1
	count := func(m *kvdpb.Member) {
		if m.Zone != "" {
			in[m.Zone]++
			most = max(most, in[m.Zone])
		}
	}
	for _, m := range voters {
		count(m)
	}
	var chosen []*kvdpb.Member
	best := -1
	for n := len(voters); ; n++ {
		if replication.IsQuorum(n-most, n) {
			best = len(chosen)
		}
		if n >= MaxVoters {
			// The group exceeds MaxVoters only to spread its voters over zones. A member without a
			// zone does not help with that, so skip it.
			waiting = slices.DeleteFunc(waiting, func(m *kvdpb.Member) bool { return m.Zone == "" })
		}
		if len(waiting) == 0 || n >= maxZoneVoters || n >= MaxVoters && best >= 0 {
			break
		}
		next := slices.MinFunc(waiting, func(a, b *kvdpb.Member) int { return cmp.Compare(in[a.Zone], in[b.Zone]) })
		waiting = slices.DeleteFunc(waiting, func(m *kvdpb.Member) bool { return m == next })
		chosen = append(chosen, next)
		count(next)
	}
	if best < 0 {
		best = min(len(chosen), max(MaxVoters-len(voters), 0))
	}
	return chosen[:best]
}

// Zone returns the zone of a current or departing member. It is empty if the member has none.
func (v *View) Zone(member uint64) string { return v.Peer(member).GetZone() }

// Neighbours counts the shard's replicas on other members in the same zone as member. It returns 0
// if member has no zone.
func (v *View) Neighbours(d *kvdpb.Descriptor, member uint64) (n int) {
	zone := v.Zone(member)
	if zone == "" {
		return 0
	}
	for _, r := range d.Replicas {
		if r.Member != member && v.Zone(r.Member) == zone {
			n++
		}
	}
	return n
}

// Crowding counts the pairs of a shard's replicas that share a zone. The lower it is, the more
// evenly they are spread.
func (v *View) Crowding(d *kvdpb.Descriptor) (pairs int) {
	for _, r := range d.Replicas {
		pairs += v.Neighbours(d, r.Member)
	}
	return pairs / 2
}
