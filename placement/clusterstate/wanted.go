package clusterstate

// WantedReplicas returns the replication factor, limited by the number of members. A member that
// has not published its name does not count, except for a tenant's initial members.
func (v *View) WantedReplicas() int {
	places := 0
	for _, m := range v.Members {
		if !m.Learner && (m.Name != "" || v.keepsReplica(m.Id)) {
			places++
		}
	}
	return min(int(OrDefault(v.Settings.Replicas, DefaultReplicas)), places)
}

func (v *View) keepsReplica(member uint64) bool {
	for _, d := range v.Map.All() {
		if r := d.ReplicaOn(member); r != nil && (!r.Leaving || r.Rebuild) {
			return true
		}
	}
	return false
}
