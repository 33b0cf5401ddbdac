package logstore

import (
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/removal"
)

// SaveRaftState implements raftio.ILogDB.
func (s *Store) SaveRaftState(updates []raftpb.Update, worker uint64) error {
	if err := s.syncer.throttle(worker); err != nil {
		return err
	}
	large := s.commandsToFile(updates)
	if large != nil {
		s.filing.RLock()
		defer s.filing.RUnlock()
	}
	s.gate.RLock()
	defer s.gate.RUnlock()
	err := s.saveAll(updates, large, worker)
	if err != nil {
		s.unsure.Store(true)
	}
	return err
}

func (s *Store) saveAll(updates []raftpb.Update, large [][]byte, worker uint64) error {
	began := time.Now()
	places, err := s.file(large)
	if err != nil {
		return err
	}
	w := write{places: places, slow: s.syncer.slow()}
	for i := range updates {
		u := &updates[i]
		if len(u.CommittedEntries) > 0 {
			s.lineage.entryCommitted()
		}
		if len(u.EntriesToSave) == 0 && raftpb.IsEmptyState(u.State) && raftpb.IsEmptySnapshot(u.Snapshot) && !commitsMembership(u) {
			continue
		}
		r, err := s.replica(raftio.NodeInfo{ShardID: u.ShardID, ReplicaID: u.ReplicaID})
		if err != nil {
			return err
		}
		if err := s.save(&w, r, u); err != nil {
			return err
		}
	}
	if w.batch == nil {
		return nil
	}
	defer w.batch.Close()
	synced, err := s.commitWrite(&w, worker, began)
	if synced && err == nil {
		s.noteSynced(updates)
	}
	return err
}

// Position returns the term that a replica has saved or is saving, and the index of the last
// membership change that it has appended since the store was opened. It does not wait for the disk,
// and returns zeros if the replica is not loaded.
func (s *Store) Position(shard, replica uint64) (term, change uint64) {
	r := s.cached(raftio.NodeInfo{ShardID: shard, ReplicaID: replica})
	if r == nil {
		return 0, 0
	}
	return r.term.Load(), r.change.Load()
}

// write holds the state of one call of SaveRaftState.
type write struct {
	// batch is nil while nothing has to be written.
	batch *pebble.Batch
	// places lists the large commands that were written to separate command files, and whose
	// entries have not been added to batch yet.
	places []filed
	// The flag slow is set if the disk is slow. A separate goroutine (the syncer) then syncs the
	// batch. The other two fields apply only in that case.
	//
	// mustWait is set if the caller must wait for that sync, because the batch has data other than
	// leaders' new entries. The field appends lists the leaders' new entries, which may be synced
	// in the background.
	slow, mustWait bool
	appends        []leaderAppend
}

// commitWrite writes the batch, and reports whether it has waited for the sync.
func (s *Store) commitWrite(w *write, worker uint64, began time.Time) (synced bool, err error) {
	if !w.slow {
		return true, s.lineage.commit(w.batch, worker, func() error { return s.commitSince(w.batch, began) })
	}
	lineage, err := s.lineage.save(w.batch, worker, func() error { return w.batch.Commit(pebble.NoSync) })
	if err != nil {
		return false, fmt.Errorf("logstore: writing: %w", err)
	}
	if w.mustWait || !beginBackground(w.appends) {
		return true, s.syncer.await(lineage, worker)
	}
	s.syncer.add(unsyncedWrite{lineage: lineage, appends: w.appends}, worker)
	return false, nil
}

// save adds one replica's update to the batch of w, and updates the replica's cached state.
func (s *Store) save(w *write, r *replica, u *raftpb.Update) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	rec := &r.mu.record
	onlyAppends := w.slow && r.onlyAppendsLocked(u)
	must := false
	if !raftpb.IsEmptyState(u.State) {
		must = !r.mu.stored || rec.term != u.State.Term || rec.vote != u.State.Vote
		r.mu.dirty = r.mu.dirty || must || rec.commit != u.State.Commit
		rec.term, rec.vote, rec.commit = u.State.Term, u.State.Vote, u.State.Commit
		r.term.Store(rec.term)
	}
	must = must || r.mu.dirty && commitsMembership(u) || r.mu.removal.CommittedBy(rec.commit)
	restored := !raftpb.IsEmptySnapshot(u.Snapshot) && u.Snapshot.Index > r.mu.snapshot
	if !must && !restored && len(u.EntriesToSave) == 0 {
		return nil
	}
	if w.batch == nil {
		w.batch = s.db.NewBatch()
	}
	b := w.batch
	if restored {
		// The replica has received a snapshot, which replaces its log. The next entry follows the
		// snapshot's index.
		rec.last = u.Snapshot.Index
		r.mu.background.membership = rec.last
		r.mu.terms, r.mu.removal = terms{}, removal.Pending{}
		if err := r.cutFiledLocked(b, rec.last+1); err != nil {
			return err
		}
		if err := s.putSnapshotLocked(b, r, &u.Snapshot); err != nil {
			return err
		}
	}
	if n := len(u.EntriesToSave); n > 0 {
		r.mu.terms.cut(u.EntriesToSave[0].Index)
		if err := r.cutFiledLocked(b, u.EntriesToSave[0].Index); err != nil {
			return err
		}
		for i := range u.EntriesToSave {
			e := &u.EntriesToSave[i]
			r.mu.terms.learn(e.Index, e.Term)
			r.mu.removal.Append(e)
			if e.Type == raftpb.ConfigChangeEntry {
				r.change.Store(e.Index)
				r.mu.background.membership = max(r.mu.background.membership, e.Index)
			}
			var err error
			if len(w.places) > 0 && len(e.Cmd) >= filedBytes {
				err = r.putFiledLocked(b, *e, w.places[0])
				w.places = w.places[1:]
			} else {
				_, err = putEntry(b, r.id, e)
			}
			if err != nil {
				return err
			}
			s.growLocked(r, int64(e.Size()))
		}
		rec.last = u.EntriesToSave[n-1].Index
	}
	r.putRecordLocked(b)
	if onlyAppends && !must {
		w.appends = append(w.appends, leaderAppend{r, rec.term, rec.last})
	} else {
		w.mustWait = true
	}
	return nil
}

// commitsMembership reports whether an update commits a membership change. The commit index of such
// an update must be synced, because a restarted replica uses the membership at its commit index. If
// all surviving replicas went back to the previous membership, they could wait forever for the vote
// of a member that is lost.
func commitsMembership(u *raftpb.Update) bool {
	for i := range u.CommittedEntries {
		if u.CommittedEntries[i].Type == raftpb.ConfigChangeEntry {
			return true
		}
	}
	return false
}

func putEntry(b *pebble.Batch, id raftio.NodeInfo, e *raftpb.Entry) (size int, err error) {
	size = e.Size()
	op := b.SetDeferred(entryKeyLen, size)
	putEntryKey(op.Key, id, e.Index)
	if _, err := e.MarshalTo(op.Value); err != nil {
		return 0, fmt.Errorf("logstore: encoding an entry: %w", err)
	}
	return size, op.Finish()
}

func (s *Store) putSnapshotLocked(b *pebble.Batch, r *replica, snapshot *raftpb.Snapshot) error {
	value, err := snapshot.Marshal()
	if err != nil {
		return fmt.Errorf("logstore: encoding a snapshot record: %w", err)
	}
	if err := b.Set(replicaKey(kindSnapshot, r.id), value, nil); err != nil {
		return fmt.Errorf("logstore: %w", err)
	}
	s.shrinkLocked(r, snapshot.Index)
	r.mu.snapshot = snapshot.Index
	return nil
}

// SaveSnapshots implements raftio.ILogDB. Only the newest snapshot's record is kept.
func (s *Store) SaveSnapshots(updates []raftpb.Update) error {
	for i := range updates {
		u := &updates[i]
		if raftpb.IsEmptySnapshot(u.Snapshot) {
			continue
		}
		r, err := s.replica(raftio.NodeInfo{ShardID: u.ShardID, ReplicaID: u.ReplicaID})
		if err != nil {
			return err
		}
		if err := s.saveSnapshot(r, &u.Snapshot); err != nil {
			return err
		}
	}
	return nil
}

// saveSnapshot stores the record of a replica's snapshot, unless the stored snapshot is at least as
// new. It holds the replica's lock until the record is durable. Otherwise it could overwrite the
// record of a newer snapshot that has arrived from another member in the meantime.
func (s *Store) saveSnapshot(r *replica, snapshot *raftpb.Snapshot) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if snapshot.Index <= r.mu.snapshot {
		return nil
	}
	b := s.db.NewBatch()
	defer b.Close()
	if err := s.putSnapshotLocked(b, r, snapshot); err != nil {
		return err
	}
	return s.commit(b)
}

// BeginBehind records a snapshot for a stopped replica, and makes the replica's log continue at the
// index after that snapshot. The snapshot's index must be higher than that of the log's last entry.
// Everything up to the snapshot's index counts as committed.
func (s *Store) BeginBehind(id uint64, snapshot raftpb.Snapshot) error {
	r, err := s.replica(raftio.NodeInfo{ShardID: snapshot.ShardID, ReplicaID: id})
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	rec := &r.mu.record
	if snapshot.Index <= max(rec.last, r.mu.snapshot) {
		return fmt.Errorf("logstore: the log of %v reaches to %d, behind %d", r.id, rec.last, snapshot.Index)
	}
	b := s.db.NewBatch()
	defer b.Close()
	rec.last, rec.commit, rec.term = snapshot.Index, snapshot.Index, max(rec.term, snapshot.Term)
	if err := s.putSnapshotLocked(b, r, &snapshot); err != nil {
		return err
	}
	r.putRecordLocked(b)
	return s.commit(b)
}

// SaveBootstrapInfo implements raftio.ILogDB.
func (s *Store) SaveBootstrapInfo(shard, replica uint64, info raftpb.Bootstrap) error {
	value, err := info.Marshal()
	if err != nil {
		return fmt.Errorf("logstore: encoding a bootstrap record: %w", err)
	}
	if err := s.db.Set(replicaKey(kindBootstrap, raftio.NodeInfo{ShardID: shard, ReplicaID: replica}), value, pebble.Sync); err != nil {
		return fmt.Errorf("logstore: writing: %w", err)
	}
	return nil
}

// RemoveEntriesTo implements raftio.ILogDB. It deletes the entries below index. The entry at index
// itself stays until a later call, so that the log is never empty.
func (s *Store) RemoveEntriesTo(shard, replica, index uint64) error {
	filed, err := s.removeEntries(raftio.NodeInfo{ShardID: shard, ReplicaID: replica}, index)
	if err != nil || filed == 0 {
		return err
	}
	return s.tidy()
}

// removeEntries deletes the entries below index, and returns how many of them had their commands in
// separate command files.
func (s *Store) removeEntries(id raftio.NodeInfo, index uint64) (filed int, err error) {
	s.gate.RLock()
	defer s.gate.RUnlock()
	r, err := s.replica(id)
	if err != nil {
		return 0, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if index <= r.mu.removed {
		return 0, nil
	}
	b := s.db.NewBatch()
	defer b.Close()
	err = b.DeleteRange(entryKey(id, r.mu.removed), entryKey(id, index), nil)
	if filed = r.filedBelowLocked(index); filed > 0 && err == nil {
		err = b.DeleteRange(filedKey(id, r.mu.filed[0].index), filedKey(id, index), nil)
	}
	if err == nil {
		// No sync is needed. If a crash undoes the deletion, the entries are removed later.
		err = b.Commit(pebble.NoSync)
	}
	if err != nil {
		return 0, fmt.Errorf("logstore: removing entries: %w", err)
	}
	r.mu.removed = index
	r.releaseLocked(filed)
	return filed, nil
}

// CompactEntriesTo implements raftio.ILogDB. It does nothing, because Pebble automatically drops
// the files that a range deletion covers.
func (s *Store) CompactEntriesTo(uint64, uint64, uint64) (<-chan struct{}, error) {
	done := make(chan struct{})
	close(done)
	return done, nil
}

// RemoveNodeData implements raftio.ILogDB.
func (s *Store) RemoveNodeData(shard, replica uint64) error {
	if err := s.removeReplica(raftio.NodeInfo{ShardID: shard, ReplicaID: replica}); err != nil {
		return err
	}
	return s.tidy()
}

func (s *Store) removeReplica(id raftio.NodeInfo) error {
	s.gate.RLock()
	defer s.gate.RUnlock()
	b := s.db.NewBatch()
	defer b.Close()
	for _, kind := range [...]byte{kindBootstrap, kindState, kindSnapshot} {
		if err := b.Delete(replicaKey(kind, id), nil); err != nil {
			return fmt.Errorf("logstore: %w", err)
		}
	}
	for _, kind := range [...]byte{kindEntry, kindFiled} {
		if err := b.DeleteRange(replicaKey(kind, id), afterReplica(kind, id), nil); err != nil {
			return fmt.Errorf("logstore: %w", err)
		}
	}
	if err := s.commit(b); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.mu.replicas[id]; r != nil {
		r.mu.Lock()
		s.growLocked(r, -r.mu.unsaved)
		r.releaseLocked(len(r.mu.filed))
		r.mu.Unlock()
		delete(s.mu.replicas, id)
	}
	return nil
}

// ImportSnapshot implements raftio.ILogDB. Only Dragonboat's repair tool calls it, which kvd does
// not use.
func (s *Store) ImportSnapshot(raftpb.Snapshot, uint64) error {
	return fmt.Errorf("logstore: importing a snapshot is not supported")
}
