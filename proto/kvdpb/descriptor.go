package kvdpb

// ReplicaOn returns the shard's replica on a member, or nil if there is none.
func (d *Descriptor) ReplicaOn(member uint64) *Replica {
	return d.first(func(r *Replica) bool { return r.Member == member })
}

// ReplicaByID returns the shard's replica with the given ID, or nil if there is none.
func (d *Descriptor) ReplicaByID(id uint64) *Replica {
	return d.first(func(r *Replica) bool { return r.Replica == id })
}

// Changing returns the replica that is joining, leaving or being rebuilt, or nil if there is none.
func (d *Descriptor) Changing() *Replica {
	return d.first(func(r *Replica) bool { return r.Joining || r.Leaving || r.Rebuild })
}

// VoterOn returns the replica on a member if it votes and is not leaving, and otherwise nil.
func (d *Descriptor) VoterOn(member uint64) *Replica {
	return d.first(func(r *Replica) bool { return r.Member == member && r.LastingVoter() })
}

// LastingVoter reports whether the replica votes and is not leaving. Only such a replica may become
// the shard's owner.
func (r *Replica) LastingVoter() bool { return !r.NonVoting && !r.Leaving }

func (d *Descriptor) first(wanted func(*Replica) bool) *Replica {
	for _, r := range d.GetReplicas() {
		if wanted(r) {
			return r
		}
	}
	return nil
}
