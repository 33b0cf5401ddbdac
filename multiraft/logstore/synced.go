package logstore

import (
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/internal/removal"
)

// synced is the part of a replica's record that is known to be on disk. The record itself runs
// ahead while a batch is being committed.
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

// HoldAppend returns nil if a leader may send an append: its term and its log up to the commit
// index are on disk, and the rules of package removal allow it. It also returns nil if the store
// does not know the leader. Otherwise it returns a channel that the leader's next sync closes.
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

// noteSynced is called by a step worker after it has committed updates. No other goroutine changes
// the records of these replicas meanwhile.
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
