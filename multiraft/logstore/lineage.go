package logstore

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/lineage"
)

// This file stores the member's lineage table, which detects Raft logs that were rolled back (see
// package lineage). The table is written in the same batch as the Raft entries that depend on it.
//
// The table records how far a log has been written, as a Pebble sequence number. Sequence numbers
// follow the order of the write-ahead log. They keep growing even while an older kvd release runs
// that ignores the table.
//
// Concurrent batches commit in any order, so each of Dragonboat's step workers stores its own copy
// of the table (a slot) in two rows. The key is kindLineage part[1] slot[1]. One row holds the
// whole table, and the other row holds the changes since the whole table was written.
const (
	wholeTable   byte = 0
	tableChanges byte = 1
	lineageSlots      = 32

	// lineageDelay is how long the lineage table, which detects rolled-back logs, may stay unsaved
	// after a Raft entry has committed. The delay lets the table be saved as part of the next
	// regular write.
	//
	// A disk image that is taken during the delay has an outdated table, which does not show that
	// the followers have acknowledged the entry. That is usually harmless, because the image also
	// lacks the new commit index, so the entry counts as uncommitted there. The exception is an
	// image in which the shard's store has already been flushed with the entry applied.
	lineageDelay = 250 * time.Millisecond
)

// lineageWriter persists the [lineage.Table], which detects rolled-back Raft logs, in the log
// store. A nil writer stores nothing.
type lineageWriter struct {
	db    *pebble.DB
	table *lineage.Table
	// slots has one element per Dragonboat step worker, because each worker stores its own copy of
	// the lineage table. Workers are numbered from 1. Element 0 is for the flush method, which
	// writes the table without any log entries.
	slots [lineageSlots]lineageSlot
	// needed is the version that the lineage table had when a Raft entry last committed. saved is a
	// version of the table that is known to be on disk.
	needed, saved atomic.Uint64
	wake          chan struct{}
	cancel        context.CancelFunc
	running       sync.WaitGroup
}

type lineageSlot struct {
	// Mutex protects one step worker's stored copy of the lineage table, which detects rolled-back
	// logs. It is held until the Pebble batch that updates this copy is committed.
	sync.Mutex
	// base is the version of the lineage table that this step worker last stored in full. The
	// worker's later writes store only the changes since that version.
	base uint64
	buf  []byte
}

// openLineage loads the lineage table, which detects rolled-back logs, and durably records the
// start of this process in it. It must be the store's first write.
func (s *Store) openLineage() error {
	w := &lineageWriter{db: s.db, table: s.opts.Lineage, wake: make(chan struct{}, 1)}
	if w.table == nil {
		return nil
	}
	replace := s.db.NewBatch()
	defer replace.Close()
	err := s.scan([]byte{kindLineage}, []byte{kindLineage + 1}, func(key, value []byte) (bool, error) {
		if err := w.table.Load(value); err != nil {
			return false, fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
		return true, replace.Delete(key, nil)
	})
	if err != nil {
		return err
	}
	position, err := takePosition(s.db, func(b *pebble.Batch) error { return b.Commit(pebble.NoSync) })
	if err != nil {
		return err
	}
	w.table.Begin(position)
	if err := w.flush(replace); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	s.lineage, w.cancel = w, cancel
	w.running.Go(func() {
		if err := w.run(ctx); err != nil {
			s.fatal(err)
		}
	})
	return nil
}

// ForgetLineage durably deletes the stored table. The store must have been opened without one.
func (s *Store) ForgetLineage() error {
	return s.db.DeleteRange([]byte{kindLineage}, []byte{kindLineage + 1}, pebble.Sync)
}

// takePosition commits a write that has no effect, and returns its Pebble sequence number. The
// lineage table uses that number as a position in the log.
func takePosition(db *pebble.DB, commit func(*pebble.Batch) error) (uint64, error) {
	b := db.NewBatch()
	defer b.Close()
	err := b.Delete([]byte{kindLineage}, nil)
	if err == nil {
		err = commit(b)
	}
	if err != nil {
		return 0, fmt.Errorf("logstore: writing: %w", err)
	}
	return uint64(b.SeqNum()), nil
}

// commit adds the lineage table to a step worker's batch, and writes the batch by calling sync. It
// then records the batch's sequence number in the table as the last synced position.
func (w *lineageWriter) commit(b *pebble.Batch, worker uint64, sync func() error) error {
	if w == nil {
		return sync()
	}
	version, err := w.save(b, worker, sync)
	if err != nil {
		return err
	}
	syncutil.RaiseAtomic(&w.saved, version)
	position := uint64(b.SeqNum())
	if position == 0 {
		// The batch has no sequence number, because Pebble clears it for a batch that is larger
		// than half a memtable. (Pebble takes ownership of such a batch.) Make an extra write, and
		// use that write's sequence number as the log position.
		position, err = takePosition(w.db, commitSynced)
	}
	w.table.Synced(position)
	return err
}

func commitSynced(b *pebble.Batch) error { return b.Commit(pebble.Sync) }

// synced updates the lineage table after a sync that has made the given writes durable. position is
// the sequence number of that sync.
func (w *lineageWriter) synced(position uint64, writes []unsyncedWrite) {
	if w == nil {
		return
	}
	for _, write := range writes {
		syncutil.RaiseAtomic(&w.saved, write.lineage)
	}
	w.table.Synced(position)
}

// flush writes the lineage table, which records how far each member's log is synced, to disk.
// Unlike other writes, it does not advance this member's own position in the table. Otherwise idle
// members would never stop writing: each flush would change the table, and the peers would then
// have to flush that change.
func (w *lineageWriter) flush(b *pebble.Batch) error {
	version, err := w.save(b, 0, func() error { return commitSynced(b) })
	if err != nil {
		return fmt.Errorf("logstore: writing: %w", err)
	}
	syncutil.RaiseAtomic(&w.saved, version)
	return nil
}

// save adds the lineage table, which detects rolled-back logs, to a batch. It then calls the commit
// callback to write the batch, and returns the table's version.
//
// The callback does not have to sync. The step worker's later writes follow this batch in the
// write-ahead log, so they cannot become durable without this batch.
func (w *lineageWriter) save(b *pebble.Batch, worker uint64, commit func() error) (version uint64, err error) {
	if w == nil {
		return 0, commit()
	}
	number := byte(worker % lineageSlots)
	slot := &w.slots[number]
	slot.Lock()
	defer slot.Unlock()
	part, after := tableChanges, slot.base
	if w.table.RunsVersion() > slot.base {
		part, after = wholeTable, 0
	}
	slot.buf, version = w.table.AppendChanges(slot.buf[:0], after)
	if err := b.Set([]byte{kindLineage, part, number}, slot.buf, nil); err != nil {
		return 0, err
	}
	if err := commit(); err != nil {
		return 0, err
	}
	if part == wholeTable {
		slot.base = version
	}
	return version, nil
}

// entryCommitted schedules a write of the lineage table, because a Raft entry has committed. In a
// busy store, the next write of entries carries the table, so no extra write is needed.
func (w *lineageWriter) entryCommitted() {
	if w != nil {
		syncutil.RaiseAtomic(&w.needed, w.table.Version())
		syncutil.Wake(w.wake)
	}
}

func (w *lineageWriter) run(ctx context.Context) error {
	for {
		select {
		case <-w.wake:
		case <-ctx.Done():
			return nil
		}
		needed := w.needed.Load()
		if !timeutil.Sleep(ctx, lineageDelay) {
			return nil
		}
		if err := w.ensureSaved(needed); err != nil {
			return err
		}
	}
}

func (w *lineageWriter) ensureSaved(version uint64) error {
	if w.saved.Load() >= version {
		return nil
	}
	b := w.db.NewBatch()
	defer b.Close()
	return w.flush(b)
}

func (w *lineageWriter) close() error {
	if w == nil {
		return nil
	}
	w.cancel()
	w.running.Wait()
	return w.ensureSaved(w.needed.Load())
}
