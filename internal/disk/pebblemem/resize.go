package pebblemem

import (
	"sync"
	"unsafe"

	"github.com/cockroachdb/pebble/v2"
)

var (
	mutexOffset      = offsetOf("sync.Mutex", "mu", "Mutex")
	optionsOffset    = offsetOf("*pebble.Options", "opts")
	nextSizeOffset   = offsetOf("uint64", "mu", "mem", "nextSize")
	largeBatchOffset = offsetOf("uint64", "largeBatchThreshold")

	resizable = mutexOffset != 0 && optionsOffset != 0 && nextSizeOffset != 0 && largeBatchOffset != 0
)

// firstMemtableBytes is the size of a database's first memtable. Pebble doubles the size with each
// full memtable, up to the limit.
const firstMemtableBytes = 256 << 10

// Resizer changes the memtable size limit (Options.MemTableSize) of an open database. All writes to
// the database must use Resizer.Apply, because Pebble reads its threshold for large batches without
// a lock.
//
// Pebble stalls writes if its memtables are much larger than the limit, and does not start a flush
// for that reason. So the limit is lowered only if the active memtable is within the new limit, and
// all others have been flushed.
type Resizer struct {
	db        *pebble.DB
	unusedKey []byte
	// writing is read-locked by writes, and locked to change the limit.
	writing sync.RWMutex
}

// NewResizer returns a Resizer for a database, which must stay open during all calls. The Resizer
// may write tombstones for unusedKey.
func NewResizer(db *pebble.DB, unusedKey []byte) *Resizer {
	return &Resizer{db: db, unusedKey: unusedKey}
}

// Apply commits a batch without a sync.
func (r *Resizer) Apply(b *pebble.Batch) error {
	r.writing.RLock()
	defer r.writing.RUnlock()
	return r.db.Apply(b, pebble.NoSync)
}

// TrySetLimit sets the size limit of the memtables, which must be at least 512 KiB. It waits for
// neither writes nor flushes, and returns false if the caller must try again later. Lowering the
// limit usually takes two calls, because the larger memtables must be flushed first.
func (r *Resizer) TrySetLimit(limit uint64) (bool, error) {
	if !resizable || !r.writing.TryLock() {
		return false, nil
	}
	defer r.writing.Unlock()
	opts := *field[*pebble.Options](r.db, optionsOffset)
	m, mu := r.db.Metrics(), field[sync.Mutex](r.db, mutexOffset)
	mu.Lock()
	nextSize := *field[uint64](r.db, nextSizeOffset) // at least the size of the active memtable
	if limit < opts.MemTableSize && (nextSize > limit || m.MemTable.Count > 1) {
		mu.Unlock()
		if m.Flush.NumInProgress > 0 || m.MemTable.Size > 2*opts.MemTableSize || int(m.Levels[0].Sublevels) > opts.L0StopWritesThreshold/2 {
			return false, nil // a write could stall
		}
		return false, r.startSmallMemtable()
	}
	defer mu.Unlock()
	// The threshold for large batches is half of the limit, minus a constant.
	largeBatch := field[uint64](r.db, largeBatchOffset)
	*largeBatch = *largeBatch + limit/2 - opts.MemTableSize/2
	opts.MemTableSize = limit
	return true, nil
}

// startSmallMemtable replaces the active memtable with a small one, and starts a flush.
//
// After a flush of a mostly empty memtable, the next one has the same size. After a large batch, it
// has the size nextSize. So this function makes Pebble treat one tombstone as a large batch.
func (r *Resizer) startSmallMemtable() error {
	mu := field[sync.Mutex](r.db, mutexOffset)
	mu.Lock()
	*field[uint64](r.db, nextSizeOffset) = firstMemtableBytes
	mu.Unlock()

	largeBatch := field[uint64](r.db, largeBatchOffset)
	defer func(usual uint64) { *largeBatch = usual }(*largeBatch)
	*largeBatch = 0
	if err := r.db.Delete(r.unusedKey, pebble.NoSync); err != nil {
		return err
	}
	_, err := r.db.AsyncFlush()
	return err
}

// field returns a pointer to the private field of db at the given offset.
func field[T any](db *pebble.DB, offset uintptr) *T {
	return (*T)(unsafe.Add(unsafe.Pointer(db), offset))
}
