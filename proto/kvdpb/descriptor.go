package kvdpb

// ReplicaOn returns the replica that a member has of the shard; nil if it has none.
func (d *Descriptor) ReplicaOn(member uint64) *Replica {
	return d.first(func(r *Replica) bool { return r.Member == member })
}

// ReplicaByID returns a replica of the shard; nil if there is none with that id.
func (d *Descriptor) ReplicaByID(id uint64) *Replica {
	return d.first(func(r *Replica) bool { return r.Replica == id })
}

// Changing returns the replica whose change is under way; nil if none is.
func (d *Descriptor) Changing() *Replica {
	return d.first(func(r *Replica) bool { return r.Joining || r.Leaving || r.Rebuild })
}

// VoterOn returns the replica of a member if it is a lasting voter; nil otherwise.
func (d *Descriptor) VoterOn(member uint64) *Replica {
	return d.first(func(r *Replica) bool { return r.Member == member && r.LastingVoter() })
}

// LastingVoter tells whether the replica votes and does not leave. Only such a one is given a shard
// to own.
func (r *Replica) LastingVoter() bool { return !r.NonVoting && !r.Leaving }

func (d *Descriptor) first(wanted func(*Replica) bool) *Replica {
	for _, r := range d.GetReplicas() {
		if wanted(r) {
			return r
		}
	}
	return nil
}
