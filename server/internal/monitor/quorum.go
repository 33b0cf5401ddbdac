package monitor

import (
	"slices"

	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/internal/fitness"
)

// support describes what a Raft group's other voters can do without this member. Each value implies
// the ones before it.
type support int

const (
	noQuorum support = iota
	// quorumRuns means that a quorum of them is running.
	quorumRuns
	// quorumStores means that a quorum accepts log entries, which is enough for deletions.
	quorumStores
	// quorumHasSpace means that a quorum has space for further writes.
	quorumHasSpace
)

// supportOf judges a group. report returns nil for this member and for members that are down.
func supportOf(voters []uint64, report func(member uint64) *kvdpb.FitnessResponse) support {
	if len(voters) == 0 {
		return noQuorum
	}
	each := make([]support, len(voters))
	for i, member := range voters {
		switch r := report(member); {
		case r == nil:
		case !fitness.Stores(r):
			each[i] = quorumRuns
		case r.LowOnSpace:
			each[i] = quorumStores
		default:
			each[i] = quorumHasSpace
		}
	}
	slices.Sort(each)
	return each[replication.Tolerates(len(each))] // the weakest member of the best quorum
}

// pauses reports whether a replica on a full disk should be paused. One that is already paused
// stays so while it can, because the writes that it has missed may exceed the disk reserve.
func (s support) pauses(already bool) bool {
	return s == quorumHasSpace || already && s == quorumStores
}

func votersOf(d *kvdpb.Descriptor) (members []uint64) {
	for _, r := range d.Replicas {
		if !r.NonVoting {
			members = append(members, r.Member)
		}
	}
	return members
}
