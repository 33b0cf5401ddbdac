package replication

import "github.com/kvd-io/kvd/proto/kvdpb"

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
		if voters++; include(r) {
			n++
		}
	}
	return IsQuorum(n, voters)
}
