package mvcc

import (
	"reflect"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cockroachdb/pebble/v2"
)

// Spare memtables
//
// Pebble keeps a database's last flushed memtable for reuse, and has no option against it. That is
// little for one database. But a member has one per shard, and their spare memtables are full,
// while the active ones are on average half empty and take memory only as far as they are written.
// The spares would be two thirds of all memtable memory, so the background loop frees them in the
// way that DB.Close does. TestSpareMemtableIsFreed fails if another version of Pebble works
// differently.

// spareLifetime is how long a spare is kept while large values arrive at a high rate. Memtables
// then fill so quickly that the page faults of a new one would cost noticeable CPU.
const spareLifetime = time.Second

const (
	// A store is checked for a spare in spareRounds rounds of the background loop after a flush. A
	// reader can hold a memtable for longer, so all stores are checked every allSparesEvery rounds.
	spareRounds    = 8
	allSparesEvery = 128
)

// flushedLately reports whether to check the store for a spare in this round. Checking thousands of
// idle stores in every round would take a tenth of an idle member's CPU time.
func (s *Store) flushedLately(round int) bool {
	if s.spareChecks.Load() > 0 {
		s.spareChecks.Add(-1)
		return true
	}
	return round%allSparesEvery == 0
}

//go:linkname freeMemtable github.com/cockroachdb/pebble/v2.(*DB).freeMemTable
func freeMemtable(db *pebble.DB, memtable unsafe.Pointer)

// spareOffset is the position of the spare in a pebble.DB, or 0 if the field is not as expected.
var spareOffset = func() uintptr {
	f, ok := reflect.TypeFor[pebble.DB]().FieldByName("memTableRecycle")
	if !ok || f.Type.String() != "atomic.Pointer[github.com/cockroachdb/pebble/v2.memTable]" {
		return 0
	}
	return f.Offset
}()

// freeSpareMemtable frees the store's spare memtable, unless it is likely to be reused soon.
func (s *Store) freeSpareMemtable(now time.Time) {
	g, err := s.acquire()
	if err != nil {
		return
	}
	defer g.release()
	if spareOffset == 0 || s.engine.rush.active(now) && now.Sub(time.Unix(0, g.slots.pace.flushed.Load())) < spareLifetime {
		return
	}
	if spare := atomic.SwapPointer((*unsafe.Pointer)(unsafe.Add(unsafe.Pointer(g.db), spareOffset)), nil); spare != nil {
		freeMemtable(g.db, spare)
	}
}
