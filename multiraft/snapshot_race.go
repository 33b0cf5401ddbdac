package multiraft

import "sync/atomic"

// A race between a snapshot and a copy
//
// Dragonboat has two applied indexes. One advances with each entry, and a snapshot records it. The
// other advances only after a whole batch of entries. Before Dragonboat starts a copy, it compares
// the second index with the last snapshot, and panics if that index is lower ("s.index <
// s.snapshotIndex"). That happens if a snapshot begins and ends within one batch, while a copy is
// queued behind it.
//
// Dragonboat starts no copy while a snapshot is being saved. So logDB.SaveSnapshots, which is part
// of the save, waits for the end of the batch. Every Raft update reports the second index.

// batchEnd is the index of the last entry of the last batch that Dragonboat has finished applying.
type batchEnd struct {
	index    atomic.Uint64
	advanced broadcast
}

// advance is called only by the replica's step worker.
func (b *batchEnd) advance(index uint64) {
	if index > b.index.Load() {
		b.index.Store(index)
		b.advanced.signal()
	}
}

// awaitBatchEnd waits until Dragonboat has finished the batch that contains the given entry. It
// returns false if the replica stops first. Dragonboat then drops the queued copy.
//
// A broken replica waits too, because Dragonboat remembers the index of a rejected snapshot.
func (r *replica) awaitBatchEnd(index uint64) bool {
	for b := &r.batchEnd; ; {
		advanced := b.advanced.wait()
		if b.index.Load() >= index {
			return true
		}
		select {
		case <-advanced:
		case <-r.stopping:
			// A replica that applies its own removal stops before Dragonboat unlists it. The error
			// means that the host is closing, which unlists all replicas.
			_ = r.stop()
			return false
		}
	}
}
