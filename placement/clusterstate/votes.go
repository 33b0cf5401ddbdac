package clusterstate

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Who votes in the placement group is decided when members come, go, or say in which zone they are.
// A vote is never taken back from a member that stays, since raft cannot make a voter a non-voting
// replica. So the voters are spread over zones by the choice of who gets a vote, by holding votes
// back, and by giving more than MaxVoters. Members have zones from level 4 on only.

// maxZoneVoters bounds the voters where one zone has too many: so many outvote MaxVoters in one
// zone. Apply goes by it, so it never changes (bounds.go).
const maxZoneVoters = 11

// seatVoters gives the placement group's free votes to members that are no learners, those first
// that came first.
func (s *State) seatVoters() {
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

// zoned tells whether any member has a zone.
func (s *State) zoned() bool {
	for _, m := range s.Members {
		if m.Zone != "" {
			return true
		}
	}
	return false
}

// chooseByZone returns those of the waiting members that get a vote, each from a zone that has the
// fewest. They are as many as make the largest group of up to MaxVoters that keeps a majority
// without any one zone, or else the smallest such group above that. Where there is none, they fill
// the group up to MaxVoters.
func chooseByZone(voters, waiting []*kvdpb.Member) []*kvdpb.Member {
	// One that was never started has not said where it is.
	waiting = slices.DeleteFunc(slices.Clone(waiting), func(m *kvdpb.Member) bool { return m.Name == "" })
	// in counts the voters of each zone. A member without a zone is alone in one.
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
			// Further votes are given for their zones alone.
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
