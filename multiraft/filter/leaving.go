package filter

import (
	"slices"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/removal"
)

// preventSelfRemoval keeps a replica from committing its own removal (see package removal).
func (c *Chain) preventSelfRemoval(b Batch) Batch {
	return b.without(func(m *raftpb.Message) bool {
		switch m.Type {
		case raftpb.RequestPreVote, raftpb.RequestVote:
			if c.cfg.Log().DeniesVote(m) {
				// Make the candidate's log look empty. Raft then rejects the candidate, but still
				// learns its term.
				m.LogTerm, m.LogIndex = 0, 0
			}
		case raftpb.Propose:
			return slices.ContainsFunc(m.Entries, func(e raftpb.Entry) bool { return removal.Target(&e) == m.To })
		}
		return false
	})
}
