package replication

import (
	"errors"
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Quorum returns how many of its voters a Raft group needs to elect a leader and to commit.
func Quorum[N int | uint32](voters N) N { return voters/2 + 1 }

// IsQuorum reports whether n of a Raft group's voters form a quorum.
func IsQuorum[N int | uint32](n, voters N) bool { return n >= Quorum(voters) }

// Tolerates returns how many of its voters a Raft group can lose without losing quorum.
func Tolerates(voters int) int { return max(voters-Quorum(voters), 0) }

// HasQuorum reports whether the replicas that include selects form a quorum. Every replica that is
// not listed as non-voting counts as a voter, also if it is leaving.
func HasQuorum(replicas []*kvdpb.Replica, include func(*kvdpb.Replica) bool) bool {
	return HasQuorumWithout(replicas, 0, include)
}

// HasQuorumWithout is like [HasQuorum], for the group that remains after the replica with the given
// ID has been removed. The ID 0 removes none.
func HasQuorumWithout(replicas []*kvdpb.Replica, removed uint64, include func(*kvdpb.Replica) bool) bool {
	n, voters := 0, 0
	for _, r := range replicas {
		if r.NonVoting || removed != 0 && r.Replica == removed {
			continue
		}
		voters++
		if include(r) {
			n++
		}
	}
	return IsQuorum(n, voters)
}

// Voters counts a shard's lasting voters on the members that include selects. A replica that is
// being rebuilt keeps its place, so it counts.
func Voters(d *kvdpb.Descriptor, include func(member uint64) bool) (n int) {
	for _, r := range d.GetReplicas() {
		if (r.Rebuild || r.LastingVoter()) && include(r.Member) {
			n++
		}
	}
	return n
}

// Exceeds reports whether any of the shards has, or is getting, more than n replicas. A replica
// that is being moved counts once.
func Exceeds(shards []*kvdpb.Descriptor, n int) bool {
	return slices.ContainsFunc(shards, func(d *kvdpb.Descriptor) bool {
		replicas := 0
		for _, r := range d.Replicas {
			if r.Replaces == 0 && (!r.Leaving || r.Rebuild) {
				replicas++
			}
		}
		return replicas > n
	})
}

// Weaker reports whether a Raft group with that many voters is less safe than one with the wanted
// number. Three voters are as safe as four. One is less safe than two, because it has no second
// copy.
func Weaker(voters, wanted int) bool {
	return voters < min(wanted, 2) || Tolerates(voters) < Tolerates(wanted)
}

// NewerMembers returns the members that were added after m, have started and are not learners. The
// newest members report through their readiness that a shard or tenant is short of replicas.
func NewerMembers(members []*kvdpb.Member, m *kvdpb.Member) []*kvdpb.Member {
	return slices.DeleteFunc(slices.Clone(members), func(other *kvdpb.Member) bool {
		return other.Learner || other.Name == "" || other.Replica <= m.GetReplica()
	})
}

// Lag is the error of a member that is known to lack data. etcd's Status reports it, so that tools
// that compare revisions or Raft indexes wait for the member.
type Lag struct {
	Reason string
	// Revision is the revision up to which the member's data is complete. It is 0 if a whole
	// replica is missing.
	Revision int64
}

func (l *Lag) Error() string { return l.Reason }

// ErrNoQuorum means that a member has caught up as far as it can tell, but that some of its Raft
// groups seem to have no quorum. It must check those groups again when they return.
var ErrNoQuorum = errors.New("some of the member's shards or tenants have no quorum")
