package logstore

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/internal/lineage"
	"github.com/kvd-io/kvd/internal/notify"
	"github.com/kvd-io/kvd/internal/pause"
)

// The member's lineage table is stored with the entries that depend on it. A position is a sequence
// number of Pebble. Those follow the order of the write-ahead log, and also grow under releases
// that ignore the table.
//
// Concurrent batches commit in any order, so each step worker has its own rows, with the key
// kindLineage part[1] slot[1]. One part is the whole table, and the other has the changes since.
const (
	wholeTable   byte = 0
	tableChanges byte = 1
	lineageSlots      = 32

	// lineageDelay is how long the acknowledgements that committed an entry wait for the next
	// write. An image from that time lacks them. It also lacks the commit index, so the entry
	// counts as uncommitted, unless its shard has been flushed in the meantime.
	lineageDelay = 250 * time.Millisecond
)

// lineageWriter stores a lineage table. A nil writer stores nothing.
type lineageWriter struct {
	db    *pebble.DB
	table *lineage.Table
	// slots are indexed by step worker. Workers count from 1, and flush uses slot 0.
	slots [lineageSlots]lineageSlot
	// needed is the table's version when an entry was last committed, and saved is a version that
	// is on disk.
	needed, saved atomic.Uint64
	wake          chan struct{}
	cancel        context.CancelFunc
	running       sync.WaitGroup
}

type lineageSlot struct {
	// Mutex is held until the slot's batch is committed.
	sync.Mutex
	// base is the version of the slot's whole table.
	base uint64
	buf  []byte
}

// openLineage loads the table and durably starts a new run in it. It must be the first write.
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

// takePosition makes a write without effect and returns its position.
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

// commit adds the table to a step worker's batch, syncs the batch by calling sync, and publishes
// its position.
func (w *lineageWriter) commit(b *pebble.Batch, worker uint64, sync func() error) error {
	if w == nil {
		return sync()
	}
	version, err := w.save(b, worker, sync)
	if err != nil {
		return err
	}
	raise(&w.saved, version)
	position := uint64(b.SeqNum())
	if position == 0 {
		// Pebble takes over a batch that is larger than half a memtable, including its number.
		position, err = takePosition(w.db, commitSynced)
	}
	w.table.Synced(position)
	return err
}

func commitSynced(b *pebble.Batch) error { return b.Commit(pebble.Sync) }

// synced publishes the position of a sync that has covered writes.
func (w *lineageWriter) synced(position uint64, writes []unsyncedWrite) {
	if w == nil {
		return
	}
	for _, write := range writes {
		raise(&w.saved, write.lineage)
	}
	w.table.Synced(position)
}

// flush writes the table without publishing a position. Otherwise idle members would keep changing
// each other's tables.
func (w *lineageWriter) flush(b *pebble.Batch) error {
	version, err := w.save(b, 0, func() error { return commitSynced(b) })
	if err != nil {
		return fmt.Errorf("logstore: writing: %w", err)
	}
	raise(&w.saved, version)
	return nil
}

// save adds the table to a batch, writes the batch by calling commit, and returns the table's
// version. commit need not sync, because a slot's later rows follow in the write-ahead log.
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

func raise(v *atomic.Uint64, to uint64) {
	for old := v.Load(); old < to && !v.CompareAndSwap(old, to); {
		old = v.Load()
	}
}

// entryCommitted schedules a write of the table. A busy store makes it with the next entries.
func (w *lineageWriter) entryCommitted() {
	if w != nil {
		raise(&w.needed, w.table.Version())
		notify.Wake(w.wake)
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
		if !pause.For(ctx, lineageDelay) {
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
