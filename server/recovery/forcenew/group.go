package forcenew

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// replica is a surviving replica.
type replica struct {
	*kvdpb.ReplicaSurvey
	// member is the replica's member in its own cluster, and host is that member's host.
	member, host uint64
	// hasData is false for a replica that has not received the group's initial data.
	hasData bool
}

// termAt returns the term of the entry at an index from the replica's commit index on.
func (r *replica) termAt(index uint64) (term uint64) {
	for first, t := range r.Terms {
		if first <= index {
			term = max(term, t)
		}
	}
	return term
}

// runs reports whether the replica can take part in Raft.
func (r *replica) runs() bool { return r.Problem == "" && r.Last > 0 }

// group is what is left of a Raft group.
type group struct {
	replicas []*replica
	// best is the replica with the newest log, or nil if no replica has data.
	best *replica
	// commit is the highest index that is known to be committed.
	commit uint64
	// quorum means that a majority of the voters is left, and that best has every committed entry.
	quorum bool
}

// newGroup chooses the best replica as a Raft election would: by the term and then the index of its
// last entry. Without a quorum, that alone could choose a log that contradicts a committed entry,
// so such logs are excluded first. A replica with a problem is the last resort.
func newGroup(replicas []*replica) *group {
	g := &group{replicas: replicas}
	candidates := slices.DeleteFunc(slices.Clone(replicas), func(r *replica) bool { return !r.hasData })
	if len(candidates) == 0 {
		return g
	}
	surest := slices.MaxFunc(candidates, func(a, b *replica) int { return cmp.Compare(a.Commit, b.Commit) })
	healthy := slices.DeleteFunc(slices.Clone(candidates), func(r *replica) bool { return r.Problem != "" })
	g.best, g.commit = surest, surest.Commit
	if len(healthy) == 0 {
		return g
	}
	surest = slices.MaxFunc(healthy, func(a, b *replica) int { return cmp.Compare(a.Commit, b.Commit) })
	healthy = slices.DeleteFunc(healthy, func(r *replica) bool {
		return r.Last < surest.Commit || r.termAt(surest.Commit) != surest.termAt(surest.Commit)
	})
	g.best = slices.MaxFunc(healthy, func(a, b *replica) int {
		return cmp.Or(cmp.Compare(a.termAt(a.Last), b.termAt(b.Last)), cmp.Compare(a.Last, b.Last))
	})
	// A membership change that is not known to be committed may or may not have taken effect.
	g.quorum = g.majority(g.best.Voters) && g.majority(g.best.CommittedVoters)
	return g
}

func (g *group) majority(voters []uint64) bool {
	left := 0
	for _, id := range voters {
		if g.runs(id) {
			left++
		}
	}
	return replication.IsQuorum(left, len(voters))
}

// runs reports whether the replica with the given ID has survived, and has data.
func (g *group) runs(id uint64) bool {
	return slices.ContainsFunc(g.replicas, func(r *replica) bool { return r.Replica == id && r.runs() && r.hasData })
}

// settled reports whether no split or merge is in progress, whichever replica is elected.
func (g *group) settled() bool {
	return g.best.Child == nil && !g.best.Merging &&
		!slices.ContainsFunc(g.replicas, func(r *replica) bool { return r.Reshaped > g.commit })
}

// matches reports whether a descriptor lists the group's membership, apart from changes that the
// shard's owner can finish.
func (g *group) matches(d *kvdpb.Descriptor) bool {
	members := slices.Concat(g.best.Voters, g.best.NonVoting)
	return !slices.ContainsFunc(members, func(id uint64) bool { return d.ReplicaByID(id) == nil }) &&
		!slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool {
			return !r.Joining && !r.Leaving && !slices.Contains(members, r.Replica)
		})
}
