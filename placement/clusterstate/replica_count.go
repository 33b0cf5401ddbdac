package clusterstate

import "github.com/kvd-io/kvd/internal/replication"

// WantedReplicas returns the replication factor, limited by the number of members that can hold a
// replica. A member that has never started does not count, unless a replica is already assigned to
// it. A tenant's initial members, for example, get their replicas before they start.
func (v *View) WantedReplicas() int {
	places, voters := 0, 0
	for _, m := range v.Members {
		if !m.Learner && (m.Name != "" || v.keepsReplica(m.Id)) {
			places++
		}
		if m.Votes {
			voters++
		}
	}
	if set := v.Settings.Replicas; set != nil {
		return min(int(*set), places)
	}
	return min(v.defaultReplicas(min(voters, places)), places)
}

// defaultReplicas returns the default number of replicas per shard, given the number of voters in
// the placement group. The default follows the number of voters, not of members, for two reasons:
//
//   - Shards gain nothing by surviving more failures than the placement group does.
//   - Some members may be non-voting because their zone would otherwise hold a majority. Five
//     replicas per shard would then put a majority into that zone.
func (v *View) defaultReplicas(voters int) int {
	if voters <= DefaultReplicas {
		return DefaultReplicas
	}
	first := v.Map.ByID(FirstShard)
	switch {
	case !replication.Scales(first):
		return DefaultReplicas
	case voters >= replication.Large:
		return replication.Large
	case len(v.Departing)+len(v.removed) == 0:
		return DefaultReplicas
	}
	// A cluster that has shrunk from five voters to four keeps four replicas per shard, instead of
	// dropping to three. This happens temporarily whenever one of five members is replaced.
	// Dropping to three would delete an intact replica of every shard, only to copy it again later.
	kept := 0
	for _, r := range first.Replicas {
		if r.Rebuild || !r.Joining && !r.Leaving {
			kept++
		}
	}
	return min(max(kept, DefaultReplicas), voters)
}

func (v *View) keepsReplica(member uint64) bool {
	for _, d := range v.Map.All() {
		if r := d.ReplicaOn(member); r != nil && (!r.Leaving || r.Rebuild) {
			return true
		}
	}
	return false
}
