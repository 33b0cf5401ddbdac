package clusterstate

// WantedReplicas is how many replicas a shard should have: as many as the setting says, where there
// are members for them. One that has not told its name takes none, but a tenant's founder has its
// replicas before that.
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
