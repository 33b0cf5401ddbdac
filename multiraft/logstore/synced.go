package logstore

import (
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/removal"
)

// synced holds the term and the last log index of a replica that are known to be on disk. The
// replica's cached state record is ahead of them while a batch is being committed.
type synced struct {
	term, last uint64
	// advanced is closed by the next sync. It is nil while no caller waits.
	advanced chan struct{}
}

func (s *synced) advance(term, last uint64) {
	if s.advanced != nil {
		close(s.advanced)
	}
	*s = synced{term: term, last: last}
}

// HoldAppend checks whether the local leader may send the append m. It returns nil if the append
// may be sent now. Otherwise it returns a channel that the leader's next sync closes.
//
// The append may be sent once the leader has synced its term, and its log up to the commit index.
// While a replica is being removed, the leader must also have synced the entries in m, and any
// commit index that commits the removal (see package removal). If the store does not know the
// leader's replica, the append may always be sent.
func (s *Store) HoldAppend(m *raftpb.Message) <-chan struct{} {
	r := s.cached(raftio.NodeInfo{ShardID: m.ShardID, ReplicaID: m.From})
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	on := &r.mu.synced
	index := max(m.Commit, r.mu.removal.SyncedIndex(m))
	if m.Term <= on.term && index <= max(on.last, r.mu.snapshot) && !r.mu.removal.CommittedBy(m.Commit) {
		return nil
	}
	if on.advanced == nil {
		on.advanced = make(chan struct{})
	}
	return on.advanced
}

// noteSynced records that the cached state of the updated replicas is now on disk. A step worker
// calls it after it has synced the updates. No other goroutine changes the state of these replicas
// in the meantime.
func (s *Store) noteSynced(updates []raftpb.Update) {
	for i := range updates {
		if r := s.cached(raftio.NodeInfo{ShardID: updates[i].ShardID, ReplicaID: updates[i].ReplicaID}); r != nil {
			r.mu.Lock()
			r.noteSyncedLocked()
			r.mu.Unlock()
		}
	}
}

func (r *replica) noteSyncedLocked() {
	if r.mu.removal.CommittedBy(r.mu.record.commit) {
		r.mu.removal = removal.Pending{}
	}
	r.mu.synced.advance(r.mu.record.term, r.mu.record.last)
}

// cached returns a replica that has been loaded, or nil.
func (s *Store) cached(id raftio.NodeInfo) *replica {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.mu.replicas[id]
}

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
