package room

import (
	"context"
	"sync/atomic"
	"time"
)

// Answer is one attempt to build and send a response, with the memory that it holds.
type Answer struct {
	// Urgent lets a response of up to exemptBytes pass those that wait. Set it before the first
	// use.
	Urgent bool

	share  *Share
	copies int64
	// counted is set once the response may hold memory. Most responses never do, and never take the
	// lock.
	counted atomic.Bool
	// progressed is when a part was last written, as a time.Duration since epoch.
	progressed atomic.Int64

	// The room's lock guards the remaining fields. taken is the memory that the response needs.
	// exempt is the part of it that is exempt from waiting, and held is the part reserved from the
	// room. wanted is the amount to wait for after a failed reservation.
	taken, exempt, held, wanted int64
	overdraft                   int64
	released                    bool
	completed                   time.Time
	abort                       func()
	// arrival orders the requests of a share. All attempts of a request have the same.
	arrival uint64
	flow    *Flow
}

// Take implements Taker.
func (a *Answer) Take(s Size) error {
	a.counted.Store(true)
	r := a.share.room
	r.mu.Lock()
	defer r.mu.Unlock()
	if a.released {
		return errRequestEnded
	}
	a.taken += s.Kept * a.copies
	return a.reserveLocked()
}

// reserveLocked reserves the memory that the response needs.
func (a *Answer) reserveLocked() error {
	s, r := a.share, a.share.room
	a.arriveLocked()
	if more := min(min(a.taken, exemptBytes)-a.exempt, s.exemptLeftLocked()); more > 0 {
		a.exemptLocked(a.exempt + more)
	}
	need := a.taken - a.exempt
	switch {
	case need <= a.held:
		return nil
	case a.taken-exemptBytes > r.bytes:
		a.wanted = 0
		return r.errTooLarge
	case need <= r.bytes && (s.waiting.Len() == 0 || a.rankLocked() <= s.first().rank) && s.fitsLocked(a.held, need-a.held):
		a.holdLocked(need)
		return nil
	}
	a.wanted = max(a.wanted, min(2*need, r.bytes))
	if !a.Urgent { // the limit is what remains free when all queued shares are busy
		a.wanted = max(a.wanted, min(s.lastLarge, r.bytes/int64(len(r.mu.queued)+4)))
	}
	return errFull
}

func (a *Answer) holdLocked(bytes int64) {
	a.share.used += bytes - a.held
	a.share.room.mu.used += bytes - a.held
	a.held = bytes
}

func (a *Answer) exemptLocked(bytes int64) {
	a.share.exempt += bytes - a.exempt
	a.share.room.mu.exempt += bytes - a.exempt
	a.exempt = bytes
}

func (a *Answer) arriveLocked() {
	switch s := a.share; {
	case a.arrival != 0:
		return
	case a.flow == nil || s.waiting.Len() == 0:
		a.arrival = s.arrivals + 1
	default:
		a.arrival = max(a.flow.lastRank, s.first().rank) + 1
	}
	if a.share.arrivals = max(a.share.arrivals, a.arrival); a.flow != nil {
		a.flow.lastRank = a.arrival
	}
}

// rankLocked returns the position of a request in its share's queue. Lower ranks go first.
func (a *Answer) rankLocked() uint64 {
	if a.Urgent && a.taken <= exemptBytes*a.copies {
		return 0
	}
	return a.arrival
}

// Lacked reports whether an attempt failed with cause because no memory was free. A write may be
// retried only if it failed for this reason, which it does before it has any effect.
func (a *Answer) Lacked(cause error) bool {
	if !isFull(cause) {
		return false
	}
	a.share.room.mu.Lock()
	defer a.share.room.mu.Unlock()
	return a.wanted != 0
}

// Again releases the memory of an attempt that failed with cause. If the cause was a lack of free
// memory, it waits for more than the attempt had and returns the next attempt. Otherwise it returns
// cause.
func (a *Answer) Again(ctx context.Context, cause error) (*Answer, error) {
	s, r := a.share, a.share.room
	r.mu.Lock()
	a.releaseLocked()
	if !isFull(cause) || a.wanted == 0 {
		r.mu.Unlock()
		return nil, cause
	}
	a.arriveLocked()
	next := &Answer{Urgent: a.Urgent, share: s, copies: a.copies, arrival: a.arrival}
	next.counted.Store(true)
	w := &waiter{answer: next, want: a.wanted, rank: a.rankLocked(), ready: make(chan struct{})}
	place := s.enqueueLocked(w)
	r.grantLocked()
	r.mu.Unlock()
	select {
	case <-w.ready:
		return w.answer, nil
	case <-ctx.Done():
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if w.answer.held == 0 {
		s.dequeueLocked(place)
		if a.flow != nil { // the flow has not used this turn
			a.flow.lastRank--
		}
	}
	w.answer.releaseLocked()
	return nil, ctx.Err()
}

// Complete settles the memory of a finished response whose encoding has size bytes, and reports
// whether it holds any. It fails like Take, unless the request has had effects and so cannot be
// retried.
func (a *Answer) Complete(size int64, hadEffects bool) (holds bool, err error) {
	if size < Step && !a.counted.Load() {
		return false, nil
	}
	a.counted.Store(true)
	r := a.share.room
	r.mu.Lock()
	defer r.mu.Unlock()
	a.taken = max(a.taken, size*a.copies)
	err = a.reserveLocked()
	if err != nil && !hadEffects {
		return false, err
	}
	if a.settleLocked(err == nil); a.taken > exemptBytes {
		a.share.lastLarge = a.taken
	}
	return true, nil
}

// Resize makes the memory exactly bytes, whether they fit or not, and implies Idle.
func (a *Answer) Resize(bytes int64) {
	r := a.share.room
	r.mu.Lock()
	defer r.mu.Unlock()
	if !a.released {
		delete(r.mu.sending, a)
		a.taken = bytes
		a.settleLocked(a.reserveLocked() == nil)
	}
}

// settleLocked makes the response hold what it needs, and no more.
func (a *Answer) settleLocked(fits bool) {
	a.exemptLocked(min(a.exempt, a.taken))
	if more := a.taken - a.exempt - a.held; !fits && more > 0 {
		a.overdraft += more
		a.share.overdraft.Add(more)
	}
	a.holdLocked(a.taken - a.exempt)
	a.share.room.grantLocked()
}

// Sending records that the response is handed to its connection. abort, if not nil, closes that
// connection. Release must be called once the response is written or dropped.
func (a *Answer) Sending(abort func()) {
	r := a.share.room
	r.mu.Lock()
	defer r.mu.Unlock()
	a.completed, a.abort = time.Now(), abort
	a.Progress()
	if !a.released {
		r.mu.sending[a] = struct{}{}
	}
}

// Idle records that the memory no longer waits for the client, until the next call of Sending.
func (a *Answer) Idle() {
	r := a.share.room
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.mu.sending, a)
}

// Progress records that a part of the response was written.
func (a *Answer) Progress() { a.progressed.Store(int64(time.Since(epoch))) }

// Release frees the memory of a response. It may be called more than once, and a may be nil.
func (a *Answer) Release() {
	if a == nil {
		return
	}
	a.share.room.mu.Lock()
	defer a.share.room.mu.Unlock()
	a.releaseLocked()
}

func (a *Answer) releaseLocked() {
	if a.released {
		return
	}
	r := a.share.room
	a.released = true
	delete(r.mu.sending, a)
	a.share.overdraft.Add(-a.overdraft)
	r.tidyLocked(a.held)
	a.holdLocked(0)
	a.exemptLocked(0)
	r.grantLocked()
}
