package clusterstate

import (
	"maps"
	"slices"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Needs reports whether a member that is being removed must keep running, because the cluster could
// otherwise lose a quorum or data. Other members that are being removed do not count toward a
// quorum, because they may stop too.
func (v *View) Needs(member uint64) bool { return v.needs(member, func(uint64) bool { return true }) }

// needs is like Needs, but only members that are alive count toward a quorum.
func (v *View) needs(member uint64, alive func(member uint64) bool) bool {
	if v.Member(member) != nil {
		return true // this view does not show the member's removal yet
	}
	votes, staying, here := 0, 0, false
	for _, m := range v.Members {
		if m.Votes {
			votes++
			if alive(m.Id) {
				staying++
			}
		}
	}
	for _, m := range v.Departing {
		if m.Votes {
			votes++
			here = here || m.Id == member
		}
	}
	if here && !replication.IsQuorum(staying, votes) {
		return true
	}
	stays := func(r *kvdpb.Replica) bool { return v.Member(r.Member) != nil && !r.Leaving && alive(r.Member) }
	votesHere := func(r *kvdpb.Replica) bool { return r.Member == member && !r.NonVoting }
	for _, d := range v.Map.All() {
		if slices.ContainsFunc(d.Replicas, votesHere) && !replication.HasQuorum(d.Replicas, stays) {
			return true
		}
	}
	return v.tenantsNeed(member, alive)
}

// Everybody returns the IDs of all members, including members that are being removed, in ascending
// order.
func (v *View) Everybody() []uint64 {
	all := make([]uint64, 0, len(v.Members)+len(v.Departing))
	for _, m := range slices.Concat(v.Members, v.Departing) {
		all = append(all, m.Id)
	}
	slices.Sort(all)
	return all
}

// Everybody returns the IDs of all members, including members that are being removed, in ascending
// order.
func (s *State) Everybody() []uint64 {
	all := slices.AppendSeq(slices.Collect(maps.Keys(s.Members)), maps.Keys(s.Elastic.departing))
	slices.Sort(all)
	return all
}
