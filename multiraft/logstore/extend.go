package logstore

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
)

// Extension holds the entries that Extend appends to one replica's log.
type Extension struct {
	Shard, Replica uint64
	// Entries need no index or term. Extend assigns both.
	Entries []raftpb.Entry
}

// Extend appends entries to the logs of stopped replicas, and marks these logs as fully committed.
// It writes all logs in one atomic, synced batch. It fails if a replica has no saved log.
//
// Extend bypasses raft. It is only for forcing a new cluster, after the groups' other replicas are
// permanently lost.
func (s *Store) Extend(all []Extension) error {
	b := s.db.NewBatch()
	defer b.Close()
	for i := range all {
		if err := s.extend(b, &all[i]); err != nil {
			return err
		}
	}
	if err := b.Commit(pebble.Sync); err != nil {
		return fmt.Errorf("logstore: writing: %w", err)
	}
	return nil
}

func (s *Store) extend(b *pebble.Batch, x *Extension) error {
	r, err := s.replica(raftio.NodeInfo{ShardID: x.Shard, ReplicaID: x.Replica})
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.mu.stored {
		return fmt.Errorf("logstore: extending the log of %v: %w", r.id, raftio.ErrNoSavedLog)
	}
	rec := &r.mu.record
	last := max(rec.last, r.mu.snapshot)
	for _, e := range x.Entries {
		last++
		e.Index, e.Term = last, rec.term
		size, err := putEntry(b, r.id, &e)
		if err != nil {
			return err
		}
		s.growLocked(r, int64(size))
	}
	rec.last, rec.commit = last, last
	r.putRecordLocked(b)
	return nil
}
