package removal

import (
	"cmp"

	"github.com/lni/dragonboat/v4/raftpb"
)

// Target returns the replica that an entry removes, or 0.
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

// Pending is the last removal in a log, until the commit index on disk has reached it. The zero
// value means that there is none.
type Pending struct {
	replica, index uint64
	// lastTerm and lastIndex describe the end of the log.
	lastTerm, lastIndex uint64
}

// Append must be called for each entry that is written. An entry replaces all from its index on.
func (p *Pending) Append(e *raftpb.Entry) {
	if target := Target(e); target != 0 || e.Index <= p.index {
		p.replica, p.index = target, e.Index
	}
	p.lastTerm, p.lastIndex = e.Term, e.Index
}

// CommittedBy reports whether there is a removal at or below a commit index.
func (p *Pending) CommittedBy(commit uint64) bool {
	return p.replica != 0 && p.index <= commit
}

// SyncedIndex returns the index up to which the leader's log must be on disk before it sends an
// append, or 0. The append can be ahead of the calls of Append.
func (p *Pending) SyncedIndex(m *raftpb.Message) uint64 {
	for i := range m.Entries {
		if p.replica != 0 || Target(&m.Entries[i]) != 0 {
			return m.Entries[len(m.Entries)-1].Index
		}
	}
	return 0
}

// DeniesVote reports whether a vote request is from the leaving replica, with a log that is not
// newer than this one.
func (p *Pending) DeniesVote(m *raftpb.Message) bool {
	return p.replica != 0 && m.From == p.replica && cmp.Or(cmp.Compare(m.LogTerm, p.lastTerm), cmp.Compare(m.LogIndex, p.lastIndex)) <= 0
}
