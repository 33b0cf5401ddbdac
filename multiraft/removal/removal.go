package removal

import (
	"cmp"

	"github.com/lni/dragonboat/v4/raftpb"
)

// Target returns the ID of the replica that a log entry removes from its group, or 0 if the entry
// is not a removal.
func Target(e *raftpb.Entry) uint64 {
	if e.Type != raftpb.ConfigChangeEntry {
		return 0
	}
	var change raftpb.ConfigChange
	if change.Unmarshal(e.Cmd) != nil || change.Type != raftpb.RemoveNode {
		return 0
	}
	return change.ReplicaID
}

// Pending tracks the last entry in a Raft log that removes a replica, until the commit index on
// disk has reached that entry. The zero value means that no removal is pending.
type Pending struct {
	replica, index uint64
	// lastTerm and lastIndex describe the end of the log.
	lastTerm, lastIndex uint64
}

// Append must be called for each entry that is written to the log. As in Raft, the entry overwrites
// all entries from its index on, which may cancel a pending removal.
func (p *Pending) Append(e *raftpb.Entry) {
	if target := Target(e); target != 0 || e.Index <= p.index {
		p.replica, p.index = target, e.Index
	}
	p.lastTerm, p.lastIndex = e.Term, e.Index
}

// CommittedBy reports whether a removal is pending and the given commit index commits it.
func (p *Pending) CommittedBy(commit uint64) bool {
	return p.replica != 0 && p.index <= commit
}

// SyncedIndex returns the index up to which the leader's log must be on disk before the leader
// sends the append m. This requirement applies only while a replica is being removed, and otherwise
// the result is 0. SyncedIndex also looks for a removal among the entries of m, because those
// entries may not have been passed to p.Append yet.
func (p *Pending) SyncedIndex(m *raftpb.Message) uint64 {
	for i := range m.Entries {
		if p.replica != 0 || Target(&m.Entries[i]) != 0 {
			return m.Entries[len(m.Entries)-1].Index
		}
	}
	return 0
}

// DeniesVote reports whether a vote request must be denied: the candidate is the replica that is
// being removed, and its log is not newer than the local log.
func (p *Pending) DeniesVote(m *raftpb.Message) bool {
	return p.replica != 0 && m.From == p.replica && cmp.Or(cmp.Compare(m.LogTerm, p.lastTerm), cmp.Compare(m.LogIndex, p.lastIndex)) <= 0
}
