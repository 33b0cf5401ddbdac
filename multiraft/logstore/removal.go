package logstore

import (
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
)

// DeniesVote reports whether the receiver of a vote request should reject it, because the candidate
// is being removed (see package removal).
func (s *Store) DeniesVote(m *raftpb.Message) bool {
	r := s.cached(raftio.NodeInfo{ShardID: m.ShardID, ReplicaID: m.To})
	if r == nil {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.removal.DeniesVote(m)
}

// loadRemoval scans a replica's uncommitted entries for a pending removal of a replica. No other
// goroutine may have access to r yet. The scan stops at an unreadable entry, which is reported
// later when Raft reads it.
func (s *Store) loadRemoval(r *replica) {
	next, last := max(r.mu.record.commit, r.mu.snapshot)+1, r.mu.record.last
	if next > last {
		return
	}
	_ = s.scan(entryKey(r.id, next), entryKey(r.id, last+1), func(_, value []byte) (bool, error) {
		e, err := s.entry(value, next)
		if err != nil {
			return false, err
		}
		r.mu.removal.Append(&e)
		next++
		return true, nil
	})
}
