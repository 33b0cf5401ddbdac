package logstore

import "fmt"

// A starting replica reads its log from its newest snapshot on. This file tracks the size of that
// "unsaved" part, which is durable in the log but not covered by a snapshot.

// Unsaved is the part of a replica's log that its newest snapshot does not contain.
type Unsaved struct {
	// Entries is the number of entries. Bytes estimates their size on disk, including overwritten
	// entries.
	Entries uint64
	Bytes   int64
}

// UnsavedBytes returns the total size of all replicas' log entries that no snapshot covers. It is
// cheap.
func (s *Store) UnsavedBytes() int64 { return s.unsaved.Load() }

// MostUnsaved returns the largest part of a replica's log that no snapshot covers. It considers
// only the replicas for which ok returns true, and returns the zero value if there is none.
func (s *Store) MostUnsaved(ok func(shard, replica uint64) bool) Unsaved {
	s.mu.RLock()
	defer s.mu.RUnlock()
	var most Unsaved
	for id, r := range s.mu.replicas {
		u := r.unsaved()
		if u.Bytes > most.Bytes && ok(id.ShardID, id.ReplicaID) {
			most = u
		}
	}
	return most
}

func (r *replica) unsaved() Unsaved {
	r.mu.Lock()
	defer r.mu.Unlock()
	u := Unsaved{Bytes: r.mu.unsaved}
	if r.mu.record.last > r.mu.snapshot {
		u.Entries = r.mu.record.last - r.mu.snapshot
	}
	return u
}

// growLocked adds n bytes to the size of a replica's log since its last snapshot, and to the
// store's total.
func (s *Store) growLocked(r *replica, n int64) {
	r.mu.unsaved += n
	s.unsaved.Add(n)
}

// shrinkLocked reduces the tracked size of a replica's log after a new snapshot at index. It
// estimates the size of the entries that the snapshot covers by assuming that all entries have the
// same size.
func (s *Store) shrinkLocked(r *replica, index uint64) {
	last, before := r.mu.record.last, r.mu.snapshot
	left := int64(0)
	if last > index && index >= before {
		left = int64(float64(r.mu.unsaved) * float64(last-index) / float64(last-before))
	}
	s.growLocked(r, left-r.mu.unsaved)
}

// measure estimates the size of the entries that follow the snapshot in a replica's log. It counts
// only Pebble's sstables and ignores the memtables. That is accurate right after Open, when all
// entries have been flushed.
func (s *Store) measure(r *replica) (int64, error) {
	if r.mu.record.last <= r.mu.snapshot {
		return 0, nil
	}
	size, err := s.db.EstimateDiskUsage(entryKey(r.id, r.mu.snapshot+1), entryKey(r.id, r.mu.record.last+1))
	if err != nil {
		return 0, fmt.Errorf("logstore: measuring the log of %v: %w", r.id, err)
	}
	return int64(size), nil
}
