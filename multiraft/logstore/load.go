package logstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
)

// ListNodeInfo implements raftio.ILogDB. It returns the replicas that were started here and not
// removed.
func (s *Store) ListNodeInfo() ([]raftio.NodeInfo, error) {
	var all []raftio.NodeInfo
	err := s.scan([]byte{kindBootstrap}, []byte{kindBootstrap + 1}, func(key, _ []byte) (bool, error) {
		id, err := parseReplicaKey(key)
		all = append(all, id)
		return true, err
	})
	return all, err
}

// GetBootstrapInfo implements raftio.ILogDB.
func (s *Store) GetBootstrapInfo(shard, replica uint64) (raftpb.Bootstrap, error) {
	var info raftpb.Bootstrap
	err := s.get(replicaKey(kindBootstrap, raftio.NodeInfo{ShardID: shard, ReplicaID: replica}), func(b []byte) error {
		return unmarshal("bootstrap record", &info, b)
	})
	if errors.Is(err, pebble.ErrNotFound) {
		err = raftio.ErrNoBootstrapInfo
	}
	return info, err
}

// GetSnapshot implements raftio.ILogDB.
func (s *Store) GetSnapshot(shard, replica uint64) (raftpb.Snapshot, error) {
	return s.readSnapshot(raftio.NodeInfo{ShardID: shard, ReplicaID: replica})
}

func (s *Store) readSnapshot(id raftio.NodeInfo) (raftpb.Snapshot, error) {
	var snapshot raftpb.Snapshot
	err := s.get(replicaKey(kindSnapshot, id), func(b []byte) error { return unmarshal("snapshot record", &snapshot, b) })
	if errors.Is(err, pebble.ErrNotFound) {
		err = nil
	}
	return snapshot, err
}

// ReadRaftState implements raftio.ILogDB. It returns the Raft state and the log's index range after
// the snapshot.
func (s *Store) ReadRaftState(shard, replica, snapshot uint64) (raftio.RaftState, error) {
	id := raftio.NodeInfo{ShardID: shard, ReplicaID: replica}
	r, err := s.replica(id)
	if err != nil {
		return raftio.RaftState{}, err
	}
	r.mu.Lock()
	rec, stored := r.mu.record, r.mu.stored
	r.mu.Unlock()
	if !stored {
		return raftio.RaftState{}, raftio.ErrNoSavedLog
	}
	state := raftio.RaftState{FirstIndex: snapshot,
		// Raise the commit index to the snapshot's index. A snapshot covers only committed entries,
		// and may have reached the disk before the commit index did.
		State: raftpb.State{Term: rec.term, Vote: rec.vote, Commit: max(rec.commit, snapshot)}}
	if rec.last <= snapshot {
		return state, nil
	}
	first, err := s.firstIndex(id, snapshot, rec.last)
	if err != nil {
		return raftio.RaftState{}, err
	}
	if first > snapshot+1 {
		return raftio.RaftState{}, fmt.Errorf("%w: the log of %v begins at %d, its snapshot is at %d", ErrCorrupt, id, first, snapshot)
	}
	state.FirstIndex, state.EntryCount = first, rec.last-first+1
	return state, nil
}

// RaiseCommit records that a stopped replica's entries up to index are committed. It does nothing
// if the log ends before that entry.
func (s *Store) RaiseCommit(shard, replica, index uint64) error {
	r, err := s.replica(raftio.NodeInfo{ShardID: shard, ReplicaID: replica})
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if rec := &r.mu.record; rec.commit < index && index <= rec.last {
		rec.commit, r.mu.dirty = index, true
	}
	return nil
}

// Last returns the index of a replica's last entry, or of its snapshot if that is later.
func (s *Store) Last(shard, replica uint64) (uint64, error) {
	r, err := s.replica(raftio.NodeInfo{ShardID: shard, ReplicaID: replica})
	if err != nil {
		return 0, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return max(r.mu.record.last, r.mu.snapshot), nil
}

// firstIndex finds the first entry in [from, last].
func (s *Store) firstIndex(id raftio.NodeInfo, from, last uint64) (uint64, error) {
	first, found := uint64(0), false
	err := s.scan(entryKey(id, from), entryKey(id, last+1), func(key, _ []byte) (bool, error) {
		if len(key) != entryKeyLen {
			return false, fmt.Errorf("%w: key %x", ErrCorrupt, key)
		}
		first, found = binary.BigEndian.Uint64(key[replicaKeyLen:]), true
		return false, nil
	})
	if err == nil && !found {
		err = fmt.Errorf("%w: the log of %v should reach from %d to %d and is empty", ErrCorrupt, id, from, last)
	}
	return first, err
}

// IterateEntries implements raftio.ILogDB. It appends the existing entries in [low, high), and
// stops once their size exceeds maxSize.
func (s *Store) IterateEntries(entries []raftpb.Entry, size, shard, replica, low, high, maxSize uint64) ([]raftpb.Entry, uint64, error) {
	s.gate.RLock()
	defer s.gate.RUnlock()
	id := raftio.NodeInfo{ShardID: shard, ReplicaID: replica}
	r, err := s.replica(id)
	if err != nil {
		return nil, 0, err
	}
	r.mu.Lock()
	last, stored := r.mu.record.last, r.mu.stored
	term, known := r.mu.terms.of(low)
	r.mu.Unlock()
	if !stored {
		return entries, size, nil
	}
	high = min(high, last+1)
	if low >= high {
		return entries, size, nil
	}
	if low+1 == high {
		if maxSize == 0 && known {
			// Dragonboat requests one entry with maxSize 0 if it only needs the term.
			e := raftpb.Entry{Index: low, Term: term}
			return append(entries, e), size + uint64(e.SizeUpperLimit()), nil
		}
		return s.oneEntry(entries, size, r, low)
	}
	next := low
	err = s.scan(entryKey(id, low), entryKey(id, high), func(key, value []byte) (bool, error) {
		if len(key) != entryKeyLen {
			return false, fmt.Errorf("%w: key %x", ErrCorrupt, key)
		}
		if binary.BigEndian.Uint64(key[replicaKeyLen:]) != next {
			return false, nil
		}
		e, err := s.readEntry(value, next)
		if err != nil {
			return false, err
		}
		entries = append(entries, e)
		size += uint64(e.SizeUpperLimit())
		next++
		return size <= maxSize, nil
	})
	if err != nil {
		return nil, 0, err
	}
	return entries, size, nil
}

func (s *Store) oneEntry(entries []raftpb.Entry, size uint64, r *replica, index uint64) ([]raftpb.Entry, uint64, error) {
	var key [entryKeyLen]byte
	putEntryKey(key[:], r.id, index)
	err := s.get(key[:], func(b []byte) error {
		e, err := s.readEntry(b, index)
		if err != nil {
			return err
		}
		entries = append(entries, e)
		size += uint64(e.SizeUpperLimit())
		r.mu.Lock()
		r.mu.terms.learn(index, e.Term)
		r.mu.Unlock()
		return nil
	})
	if errors.Is(err, pebble.ErrNotFound) {
		err = nil
	}
	if err != nil {
		return nil, 0, err
	}
	return entries, size, nil
}

// terms caches the terms of a replica's log entries. Raft looks up an entry's term in every
// election, and for every append that refers to an entry that is no longer in memory. Without the
// cache, each lookup reads the whole entry, which can be tens of megabytes. On a busy machine, that
// makes elections time out repeatedly.
//
// Terms never decrease along a log, so one index range per term is enough. spans holds the ranges
// of the newest terms, in ascending order.
type terms struct{ spans []termSpan }

type termSpan struct{ term, first, last uint64 }

// maxTerms limits the number of cached terms. Only lagging followers need older terms.
const maxTerms = 16

// of returns the term of an entry, if it is known.
func (t *terms) of(index uint64) (term uint64, known bool) {
	for i := len(t.spans) - 1; i >= 0; i-- {
		if s := &t.spans[i]; s.first <= index && index <= s.last {
			return s.term, true
		}
	}
	return 0, false
}

// learn records the term of the entry at index.
func (t *terms) learn(index, term uint64) {
	i := len(t.spans)
	for i > 0 && t.spans[i-1].term > term {
		i--
	}
	if i > 0 && t.spans[i-1].term == term {
		s := &t.spans[i-1]
		s.first, s.last = min(s.first, index), max(s.last, index)
		return
	}
	t.spans = slices.Insert(t.spans, i, termSpan{term: term, first: index, last: index})
	if len(t.spans) > maxTerms {
		t.spans = slices.Delete(t.spans, 0, 1)
	}
}

// cut forgets the entries from index on, because they are being overwritten.
func (t *terms) cut(index uint64) {
	for n := len(t.spans); n > 0; n-- {
		s := &t.spans[n-1]
		if s.first < index {
			s.last = min(s.last, index-1)
			return
		}
		t.spans = t.spans[:n-1]
	}
}
