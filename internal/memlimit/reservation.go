package memlimit

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// Reservation is the memory reservation for one attempt to build and send a response.
type Reservation struct {
	// Urgent moves a response of up to urgentBytes to the front of the queue for memory. Set it
	// before the Reservation is first used.
	Urgent bool

	share  *Share
	copies int64
	// counted is set once the response has tried to reserve memory. Most responses are too small to
	// need a reservation, and this flag lets them skip the Capacity's lock.
	counted atomic.Bool
	progress

	// Room.mu guards the remaining fields. The field taken is the total memory that the response
	// needs. It is split into exempt, which the response may use without waiting, and held, which
	// is reserved from the memory budget. After a failed reservation, wanted is the amount that the
	// next attempt is known to need, and expected is an estimate of the response's final size.
	taken, exempt, held, wanted int64
	expected, overdraft         int64
	released                    bool
	abort                       func()
	// arrival is the request's position in the queue for memory. A retried request keeps its
	// position.
	arrival uint64
	flow    *Flow
	// A queued request waits until awaited bytes are available. It then gets up to expected bytes,
	// and ready is closed. At first the two amounts are equal, so that the attempt is not discarded
	// halfway. If the queue stands still, awaited drops to wanted.
	awaited int64
	rank    uint64
	ready   chan struct{}
	// waited is how long the request was queued, over all its attempts.
	waited time.Duration
	// queuedAt is when the request was first queued.
	queuedAt time.Time
}

// Take implements Taker.
func (a *Reservation) Take(s Size) error {
	a.counted.Store(true)
	r := a.share.capacity
	r.mu.Lock()
	defer r.mu.Unlock()
	if a.released {
		return errRequestEnded
	}
	a.taken += s.Kept * a.copies
	return a.reserveLocked()
}

// reserveLocked reserves the memory that the response needs.
func (a *Reservation) reserveLocked() error {
	s, r := a.share, a.share.capacity
	a.arriveLocked()
	small := a.held == 0 && a.taken <= smallBytes*a.copies
	if more := min(min(a.taken, exemptBytes)-a.exempt, s.exemptLeftLocked(small)); more > 0 {
		a.exemptLocked(a.exempt + more)
	} else if !small && a.held == 0 { // return what it took from the allowance for small responses
		a.exemptLocked(max(a.exempt+more, 0))
	}
	need := a.taken - a.exempt
	switch {
	case need <= a.held:
		return nil
	case a.taken-exemptBytes > r.bytes:
		a.wanted = 0
		return r.errTooLarge
	case need <= r.bytes && (s.waiting.Len() == 0 || s.blocked || a.rankLocked() <= s.first().rank) && need-a.held <= a.availableLocked():
		a.holdLocked(need)
		return nil
	}
	a.wanted = max(a.wanted, min(need, r.bytes))
	a.expected = min(2*a.wanted, r.bytes)
	if !a.Urgent {
		a.expected = max(a.expected, min(s.lastLarge, r.bytes))
	}
	return errFull
}

// availableLocked returns how much more memory the response may reserve. A borrower may hold no
// more than remains free.
func (a *Reservation) availableLocked() int64 {
	if r := a.share.capacity; a == a.share.borrower {
		return (r.bytes - r.mu.used - a.held) / 2
	}
	return a.share.availableLocked(a.held)
}

func (a *Reservation) holdLocked(bytes int64) {
	s, r := a.share, a.share.capacity
	s.used += bytes - a.held
	s.minor += r.minorPart(bytes) - r.minorPart(a.held)
	r.mu.used += bytes - a.held
	a.held = bytes
}

func (a *Reservation) exemptLocked(bytes int64) {
	a.share.exempt += bytes - a.exempt
	a.share.capacity.mu.exempt += bytes - a.exempt
	a.exempt = bytes
}

func (a *Reservation) arriveLocked() {
	switch s := a.share; {
	case a.arrival != 0:
		return
	case a.flow == nil || s.waiting.Len() == 0:
		a.arrival = s.arrivals + 1
	default:
		a.arrival = max(a.flow.lastRank, s.first().rank) + 1
	}
	a.share.arrivals = max(a.share.arrivals, a.arrival)
	if a.flow != nil {
		a.flow.lastRank = a.arrival
	}
}

// rankLocked returns the priority of a request in its cluster's queue for memory. Lower values go
// first.
func (a *Reservation) rankLocked() uint64 {
	if a.Urgent && a.taken <= urgentBytes*a.copies {
		return 0
	}
	return a.arrival
}

// Lacked reports whether this attempt failed because no memory was free. cause is the attempt's
// error. A write may be retried only after this kind of failure, because it happens before the
// write has any effect.
func (a *Reservation) Lacked(cause error) bool {
	if !errors.Is(cause, errFull) { // also matches a gRPC status with the same code and message
		return false
	}
	a.share.capacity.mu.Lock()
	defer a.share.capacity.mu.Unlock()
	return a.wanted != 0
}

// Again releases the memory of an attempt that failed for lack of memory (see Lacked). It waits
// until a larger amount is reserved, and returns the Reservation for the next attempt. If ctx ends
// first, Again returns the cause of ctx.
func (a *Reservation) Again(ctx context.Context) (*Reservation, error) {
	s, r := a.share, a.share.capacity
	r.mu.Lock()
	a.releaseLocked()
	began := time.Now()
	next := &Reservation{Urgent: a.Urgent, share: s, copies: a.copies, arrival: a.arrival, queuedAt: cmp.Or(a.queuedAt, began),
		wanted: a.wanted, expected: a.expected, awaited: a.expected, rank: a.rankLocked(), ready: make(chan struct{})}
	next.counted.Store(true)
	place := s.enqueueLocked(next)
	r.grantLocked()
	r.mu.Unlock()
	select {
	case <-next.ready:
		next.waited = a.waited + time.Since(began) // read only after Sending
		return next, nil
	case <-ctx.Done():
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if next.held == 0 {
		s.dequeueLocked(place)
		if a.flow != nil { // the flow has not used this turn
			a.flow.lastRank--
		}
	}
	next.releaseLocked()
	return nil, context.Cause(ctx)
}

// Complete reserves the final amount of memory for a finished response. size is the length of the
// encoded response. Complete reports whether the response holds a reservation. If the memory does
// not fit, Complete returns an error, like Take. But if hadEffects is true, the request cannot be
// retried, so its response may exceed the budget instead. Call Complete at most once.
func (a *Reservation) Complete(size int64, hadEffects bool) (holds bool, err error) {
	if size < Step && !a.counted.Load() {
		return false, nil
	}
	r := a.share.capacity
	r.mu.Lock()
	defer r.mu.Unlock()
	a.taken = max(a.taken, size*a.copies)
	err = a.reserveLocked()
	if err != nil && !hadEffects {
		return false, err
	}
	// A blocked cluster keeps its estimate. A request that outgrows a lower one would find that
	// queued frozen clients have taken the rest of the freed memory.
	a.settleLocked(err == nil)
	if a.taken > exemptBytes && (!a.share.blocked || a.taken > a.share.lastLarge) {
		a.share.lastLarge = a.taken
	}
	return true, nil
}

// Resize sets the reservation to exactly the given bytes, even if that exceeds the budget. It also
// marks the response as not being sent (see Idle), so that it is not aborted because of a slow
// client.
func (a *Reservation) Resize(bytes int64) {
	r := a.share.capacity
	r.mu.Lock()
	defer r.mu.Unlock()
	if !a.released {
		delete(r.mu.sending, a)
		a.taken = bytes
		a.settleLocked(a.reserveLocked() == nil)
	}
}

// settleLocked sets the reservation to exactly the memory that the response needs. The parameter
// fits says whether that amount is within the budget. If it is not, any increase is recorded as an
// overdraft.
func (a *Reservation) settleLocked(fits bool) {
	a.exemptLocked(min(a.exempt, a.taken))
	if more := a.taken - a.exempt - a.held; !fits && more > 0 {
		a.overdraft += more
		a.share.overdraft.Add(more)
	}
	a.holdLocked(a.taken - a.exempt)
	a.share.capacity.grantLocked()
}

// Sending records that the response has been passed to the client's connection. The function abort,
// if not nil, closes that connection if the client stalls. The caller must call Release once the
// response is written or dropped. For a response in several parts, further calls record progress.
func (a *Reservation) Sending(abort func()) {
	r := a.share.capacity
	r.mu.Lock()
	defer r.mu.Unlock()
	a.Progress()
	if _, again := r.mu.sending[a]; !again && !a.released {
		r.mu.sending[a], a.abort = time.Now(), abort
	}
}

// Idle marks the response as not being sent, until the next call of Sending. In that state, the
// response is never aborted because of a slow client.
func (a *Reservation) Idle() {
	r := a.share.capacity
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.mu.sending, a)
}

// Release frees the memory of a response. It may be called more than once, and a may be nil.
func (a *Reservation) Release() {
	if a == nil {
		return
	}
	a.share.capacity.mu.Lock()
	defer a.share.capacity.mu.Unlock()
	a.releaseLocked()
}

func (a *Reservation) releaseLocked() {
	if a.released {
		return
	}
	r := a.share.capacity
	a.released = true
	if a.share.borrower == a {
		a.share.borrower = nil
	}
	delete(r.mu.sending, a)
	a.share.overdraft.Add(-a.overdraft)
	r.tidyLocked(a.held)
	a.holdLocked(0)
	a.exemptLocked(0)
	r.grantLocked()
}
