package fitness

// Shortage describes how a host copes with a lack of disk space or inodes. Package monitor decides
// that. The zero value means that nothing is short.
type Shortage struct {
	// Low means that other members must not rely on this host to store further writes.
	Low bool
	// Needed means that the disk is full, and that some Raft group has no quorum with space. Writes
	// must then stop.
	Needed bool
	// PausedDir is the directory whose disk is full, if any shard continues without this host.
	PausedDir string
	// Replicas holds the affected replicas by the host-wide ID of their Raft group.
	Replicas map[uint64]Replica
}

// Replica is the effect of a Shortage on one local replica.
type Replica struct {
	// Paused means that the replica accepts no log entries.
	Paused bool
	// Bypassed means that reads and watches use other members, because the replica is paused or has
	// not caught up since.
	Bypassed bool
	// Spare means that the other voters form a quorum that accepts log entries.
	Spare bool
	// MustVote means that too few other voters have been running for a while.
	MustVote bool
}

// SetShortage publishes a decision. The caller must not change s.Replicas afterward.
func (d *Disk) SetShortage(s Shortage) { d.shortage.Store(&s) }

// Shortage returns the last decision. It takes no lock.
func (d *Disk) Shortage() Shortage {
	if s := d.shortage.Load(); s != nil {
		return *s
	}
	return Shortage{}
}

// Replica returns the state of the local replica of a Raft group. It takes no lock.
func (d *Disk) Replica(group uint64) Replica { return d.Shortage().Replicas[group] }

// PausedReplicas counts the paused replicas.
func (d *Disk) PausedReplicas() (n int64) {
	for _, r := range d.Shortage().Replicas {
		if r.Paused {
			n++
		}
	}
	return n
}
