package clusterstate

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The voters of the placement group are chosen when members join, leave or publish their zone. A
// member never loses its vote, because raft cannot demote a voter. So voters are spread over zones
// by choosing which members get a vote, by withholding votes, and by exceeding MaxVoters. Zones
// exist from level 4 on.

// maxZoneVoters limits the voters if one zone has too many. It is enough to outvote MaxVoters in
// one zone. Apply uses it, so it never changes (bounds.go).
const maxZoneVoters = 11

// assignVotes gives the placement group's free votes to members that are not learners, oldest
// first.
func (s *State) assignVotes() {
	var voters, waiting []*kvdpb.Member
	for _, m := range s.Members {
		switch {
		case m.Votes:
			voters = append(voters, m)
		case !m.Learner:
			waiting = append(waiting, m)
		}
	}
	slices.SortFunc(waiting, func(a, b *kvdpb.Member) int { return cmp.Compare(a.Replica, b.Replica) })
	chosen := waiting[:min(len(waiting), max(MaxVoters-len(voters), 0))]
	if s.zoned() {
		chosen = chooseByZone(voters, waiting)
	}
	for _, m := range chosen {
		next := proto.CloneOf(m)
		next.Votes = true
		s.setMember(next)
	}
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

// chooseByZone returns the waiting members that get a vote, each from a zone with the fewest
// voters. It builds the largest group of up to MaxVoters that survives the loss of any zone, or
// else the smallest larger one. If there is none, it fills the group up to MaxVoters.
func chooseByZone(voters, waiting []*kvdpb.Member) []*kvdpb.Member {
	// A member that was never started has not published its zone.
	waiting = slices.DeleteFunc(slices.Clone(waiting), func(m *kvdpb.Member) bool { return m.Name == "" })
	// in counts the voters of each zone. A member without a zone counts as its own zone.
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
		if n-most > n/2 {
			best = len(chosen)
		}
		if n >= MaxVoters {
			// Votes beyond MaxVoters only serve to balance zones, so skip members without a zone.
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
