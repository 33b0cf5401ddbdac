package forcenew

import (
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
	// restored is ClusterSurvey.Restored. Such a replica does not count toward a quorum.
	restored bool
}

func (r *replica) log() replication.Log {
	return replication.Log{Last: r.Last, Commit: r.Commit, Terms: r.Terms, Corrupt: r.Problem != ""}
}

// runs reports whether the replica can take part in Raft.
func (r *replica) runs() bool { return r.Problem == "" && r.Last > 0 && !r.restored }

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

func newGroup(replicas []*replica) *group {
	g := &group{replicas: replicas}
	candidates := slices.DeleteFunc(slices.Clone(replicas), func(r *replica) bool { return !r.hasData })
	if len(candidates) == 0 {
		return g
	}
	g.best = replication.Best(candidates, (*replica).log)
	for _, r := range candidates {
		g.commit = max(g.commit, r.Commit)
	}
	// A membership change that is not known to be committed may or may not have taken effect.
	g.quorum = g.best.Problem == "" && g.majority(g.best.Voters) && g.majority(g.best.CommittedVoters)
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
