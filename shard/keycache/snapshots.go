package keycache

import (
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/mvcc"
)

// Snapshots serves reads of single keys from shared snapshots that are kept open, because
// opening a snapshot costs more than the read itself. The period during which one set of snapshots
// is in use is called a round.
//
// A round's snapshots are taken after the round began. A key that has not changed since then (see
// Heads) has its current value in all of them. A write that is being applied may be in a
// snapshot before its key is marked as changed. The snapshot's revision then includes the write,
// and as with any snapshot, the read is served at that revision if it is above the requested one.
//
// A round ends when too many keys have changed, or after roundAge, so that its snapshots do not
// retain much memory or disk space.
type Snapshots struct {
	heads   *Heads
	store   func() *mvcc.Store
	current atomic.Pointer[snapshotRound]
}

// snapshotRound is one set of open snapshots that single-key reads share (see [Snapshots]). Each
// snapshot is used by one reader at a time.
type snapshotRound struct {
	number uint64
	slots  []Slot
	aging  sync.Once
}

// Slot is a shared snapshot. Its lock gives one reader the use of it.
type Slot struct {
	sync.Mutex
	Snapshot *mvcc.Snapshot
	closed   bool
	_        [40]byte // keeps the slots' locks on different cache lines
}

// roundAge is how long a set of shared snapshots stays open before it is replaced.
const roundAge = time.Second

func newSnapshotRound(number uint64) *snapshotRound {
	return &snapshotRound{number: number, slots: make([]Slot, runtime.GOMAXPROCS(0))}
}

// Init prepares v for the shard whose changes heads tracks. store returns the shard's store.
func (v *Snapshots) Init(heads *Heads, store func() *mvcc.Store) {
	v.heads, v.store = heads, store
	v.current.Store(newSnapshotRound(heads.round.Load()))
}

// Borrow locks and returns a shared snapshot that has a key's current value, or returns nil if
// there is none. s is the result of looking the key up in the key metadata cache. The caller must
// unlock the result.
func (v *Snapshots) Borrow(s State) *Slot {
	w := v.current.Load()
	if !s.unchanged || w == nil {
		return nil
	}
	if w.number != s.round {
		v.follow(s.round)
		return nil
	}
	first := rand.IntN(len(w.slots))
	for i := range w.slots {
		slot := &w.slots[(first+i)%len(w.slots)]
		if !slot.TryLock() {
			continue
		}
		if slot.closed {
			slot.Unlock()
			return nil
		}
		if slot.Snapshot == nil {
			slot.Snapshot = v.store().NewSnapshot()
			w.aging.Do(func() { time.AfterFunc(roundAge, func() { v.expire(w.number) }) })
		}
		if slot.Snapshot.Err() != nil {
			slot.Unlock()
			return nil
		}
		return slot
	}
	return nil
}

// expire replaces the set of shared snapshots with the given number by a new set. It is called once
// the set has been open for roundAge.
func (v *Snapshots) expire(number uint64) {
	v.heads.endRound(number)
	v.follow(number + 1)
}

// follow closes the current set of shared snapshots, and replaces it by an empty set with the given
// number. It does nothing if the current set already has that number or a higher one.
func (v *Snapshots) follow(number uint64) {
	w := v.current.Load()
	if w == nil || w.number >= number {
		return
	}
	if v.current.CompareAndSwap(w, newSnapshotRound(number)) {
		w.close()
	}
}

// Close closes the shared snapshots permanently. Afterward, Borrow returns nil.
func (v *Snapshots) Close() {
	if w := v.current.Swap(nil); w != nil {
		w.close()
	}
}

func (w *snapshotRound) close() {
	for i := range w.slots {
		s := &w.slots[i]
		s.Lock()
		s.closed = true
		if s.Snapshot != nil {
			s.Snapshot.Close()
			s.Snapshot = nil
		}
		s.Unlock()
	}
}
