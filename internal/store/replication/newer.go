package replication

import (
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// NewerMembers returns the members that were added after m, have started and are not learners. The
// newest members report through their readiness that a shard or tenant is short of replicas.
func NewerMembers(members []*kvdpb.Member, m *kvdpb.Member) []*kvdpb.Member {
	return slices.DeleteFunc(slices.Clone(members), func(other *kvdpb.Member) bool {
		return other.Learner || other.Name == "" || other.Replica <= m.GetReplica()
	})
}
