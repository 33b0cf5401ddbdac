package shard

import (
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/mvcc"
)

// keySnapshots serves reads of single keys from shared snapshots that are kept open, because
// opening a snapshot costs more than the read itself. The period during which one set of snapshots
// is in use is called a round.
//
// A round's snapshots are taken after the round began. A key that has not changed since then (see
// keyHeads) has its current value in all of them. A write that is being applied may be in a
// snapshot before its key is marked as changed. The snapshot's revision then includes the write,
// and as with any snapshot, the read is served at that revision if it is above the requested one.
//
// A round ends when too many keys have changed, or after roundAge, so that its snapshots do not
// retain much memory or disk space.
type keySnapshots struct {
	t       *tenure
	current atomic.Pointer[snapshotRound]
}

// snapshotRound is one set of open snapshots that single-key reads share (see [keySnapshots]). Each
// snapshot is used by one reader at a time.
type snapshotRound struct {
	number uint64
	slots  []snapshotSlot
	aging  sync.Once
}

type snapshotSlot struct {
	sync.Mutex
	sn     *mvcc.Snapshot
	closed bool
	_      [40]byte // keeps the slots' locks on different cache lines
}

// roundAge is how long a set of shared snapshots stays open before it is replaced.
const roundAge = time.Second

func newSnapshotRound(number uint64) *snapshotRound {
	return &snapshotRound{number: number, slots: make([]snapshotSlot, runtime.GOMAXPROCS(0))}
}

// borrow locks and returns a shared snapshot that has a key's current value, or returns nil if
// there is none. s is the result of looking the key up in the key metadata cache. The caller must
// unlock the result.
func (v *keySnapshots) borrow(s headState) *snapshotSlot {
	w := v.current.Load()
	if !s.unchanged || w == nil || v.t.Over() {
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
		if slot.sn == nil {
			slot.sn = v.t.store().NewSnapshot()
			w.aging.Do(func() { time.AfterFunc(roundAge, func() { v.expire(w.number) }) })
		}
		if slot.sn.Err() != nil {
			slot.Unlock()
			return nil
		}
		return slot
	}
	return nil
}

// expire replaces the set of shared snapshots with the given number by a new set. It is called once
// the set has been open for roundAge.
func (v *keySnapshots) expire(number uint64) {
	v.t.heads.endRound(number)
	v.follow(number + 1)
}

// follow closes the current set of shared snapshots, and replaces it by an empty set with the given
// number. It does nothing if the current set already has that number or a higher one.
func (v *keySnapshots) follow(number uint64) {
	w := v.current.Load()
	if w == nil || w.number >= number {
		return
	}
	if v.current.CompareAndSwap(w, newSnapshotRound(number)) {
		w.close()
	}
}

// close closes the shared snapshots permanently. Afterward, borrow returns nil.
func (v *keySnapshots) close() {
	if w := v.current.Swap(nil); w != nil {
		w.close()
	}
}

func (w *snapshotRound) close() {
	for i := range w.slots {
		s := &w.slots[i]
		s.Lock()
		s.closed = true
		if s.sn != nil {
			s.sn.Close()
			s.sn = nil
		}
		s.Unlock()
	}
}
