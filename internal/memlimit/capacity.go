package memlimit

import (
	"container/list"
	"errors"
	"math"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// exemptBytes is how many bytes of each response are exempt from waiting for memory.
	exemptBytes = 1 << 20
	// Each response may use exemptBytes of memory without waiting. These constants cap the total of
	// such memory. One cluster may use the response memory budget divided by exemptPerShare. All
	// clusters together may use exemptShares times that amount.
	exemptPerShare = 16
	exemptShares   = 4
	// A response of up to smallBytes has an additional allowance of exempt memory, so that it need
	// not wait when large responses have taken the regular allowance.
	smallBytes = 512 << 10
	// urgentBytes is the largest response that may skip the queue (Answer.Urgent). It covers one
	// value of the default maximum size, which counts twice: decoded and encoded.
	urgentBytes = 4 << 20
	// A reservation of up to 1/minorDivisor of the memory is called minor (see availableLocked).
	minorDivisor = 16
	// Responses may use 1/shareOfHeap of the heap limit.
	shareOfHeap = 2
	// assumedHeap is used as the heap limit if none is set.
	assumedHeap = 8 << 30
)

var (
	// errFull aborts the building of a response when no memory is free. The request then waits for
	// memory and is retried.
	errFull = status.Error(codes.ResourceExhausted, "kvd: no memory is free for the response")
	// errRequestEnded is returned if a response tries to reserve memory after its request has
	// ended.
	errRequestEnded = status.Error(codes.ResourceExhausted, "kvd: the request has ended before its response was complete")
)

// Capacity is the memory budget for all responses of one process.
type Capacity struct {
	bytes       int64
	errTooLarge error
	mu          struct {
		sync.Mutex
		used, exempt int64
		// shares is the set of clusters that use this memory budget. queued is the set of clusters
		// that have requests waiting for memory.
		shares, queued map[*Share]struct{}
		// sending holds the responses that are being written, and the time at which each began.
		sending map[*Reservation]time.Time
		// watching is true while a call of evict is scheduled, which aborts the responses of
		// stalled clients. starved is true if its last call found a starving cluster.
		watching, starved bool
		// untidy is the number of bytes released since the Capacity last forced a garbage
		// collection.
		untidy int64
	}
}

// Share tracks how much of the process's response memory (Room) one cluster uses.
type Share struct {
	capacity *Capacity
	// overdraft is the number of bytes reserved beyond the budget, for responses that could not be
	// rejected.
	overdraft atomic.Int64
	// The remaining fields are guarded by s.room.mu.
	// minor is the part of used that is held in minor reservations.
	used, minor, exempt int64
	aborted             uint64
	// blocked is set while requests wait and stalled clients hold most of the cluster's memory. The
	// queue is then not served in order.
	blocked bool
	// stalledAt is when the first of those clients began to count as stalled.
	stalledAt time.Time
	// borrower is the one response that may exceed the cluster's share because of them, or nil.
	borrower *Reservation
	// served is when the queue last advanced, or stopped being empty.
	served time.Time
	// lastLarge is the size of the last large response. A request that has to wait for memory uses
	// it as an estimate of its own size. Without the estimate, many requests would each get only
	// part of the memory that they need, and none could finish.
	lastLarge int64
	// waiting is the queue of requests (*Answer) that wait for memory, sorted by their position
	// number (Answer.rank). arrivals is the highest position number assigned so far.
	waiting  list.List
	arrivals uint64
}

// Flow identifies a source of requests, such as a connection. The queue for memory serves flows
// round-robin, so a request does not wait behind the whole backlog of another flow.
type Flow struct{ lastRank uint64 }

// New returns a response memory budget of the given size in bytes. Zero means half of the heap
// limit.
func New(bytes int64) *Capacity {
	if bytes <= 0 {
		bytes = heapLimit() / shareOfHeap
	}
	r := &Capacity{bytes: bytes, errTooLarge: status.Errorf(codes.ResourceExhausted,
		"etcdserver: response is too large: it takes more than the %d MiB of memory that this member has for responses; "+
			"request fewer keys at a time (limit)", bytes>>20)}
	r.mu.shares, r.mu.queued, r.mu.sending = map[*Share]struct{}{}, map[*Share]struct{}{}, map[*Reservation]time.Time{}
	return r
}

func heapLimit() int64 {
	// With a negative argument, SetMemoryLimit returns the current limit without changing it.
	if limit := debug.SetMemoryLimit(-1); limit != math.MaxInt64 {
		return limit
	}
	return assumedHeap
}

// Refused reports whether a response was discarded for lack of memory.
func Refused(err error) bool { return status.Code(err) == codes.ResourceExhausted }

// Share registers a cluster as a user of the Capacity's memory, and returns the Share that tracks
// its use.
func (r *Capacity) Share() *Share {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := &Share{capacity: r}
	r.mu.shares[s] = struct{}{}
	return s
}

// Close unregisters the cluster, so that it no longer counts when the response memory is divided
// among clusters. Responses in progress are not affected.
func (s *Share) Close() {
	r := s.capacity
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.mu.shares, s)
	r.grantLocked()
}

// NewReservation returns an empty memory reservation for a new response.
func (s *Share) NewReservation() *Reservation { return s.Copies(1) }

// Copies returns an empty memory reservation for a new response of which n copies will be in
// memory.
func (s *Share) Copies(n int64) *Reservation { return &Reservation{share: s, copies: n} }

// Reserve reserves a fixed number of bytes. If they are not free, it returns false and an empty
// Answer, whose method Again waits for them. flow identifies the request's connection, and may be
// nil.
func (s *Share) Reserve(bytes int64, flow *Flow) (_ *Reservation, ok bool) {
	a, want := &Reservation{share: s, copies: 1, flow: flow}, min(bytes, s.capacity.bytes)
	if a.Take(Size{Kept: want}) == nil {
		return a, true
	}
	a.Release()
	a.wanted, a.expected = want, want
	return a, false
}

// Overdrawn reports whether the cluster's responses exceed the memory budget by a large amount. If
// so, the caller should wait for memory before it runs another request.
func (s *Share) Overdrawn() bool { return s.overdraft.Load() > s.capacity.bytes/exemptPerShare }

// Stats describes one cluster's use of the response memory.
type Stats struct {
	// Bytes is the memory that the cluster's responses occupy, including the bytes that were exempt
	// from waiting.
	Bytes int64
	// Waiting counts the requests that wait for memory.
	Waiting int
	// Aborted counts the responses that were aborted because their clients did not read them.
	Aborted uint64
}

// Stats returns the cluster's current use of the response memory.
func (s *Share) Stats() Stats {
	s.capacity.mu.Lock()
	defer s.capacity.mu.Unlock()
	return Stats{Bytes: s.used + s.exempt, Waiting: s.waiting.Len(), Aborted: s.aborted}
}

// TooLarge reports whether err means that a response is larger than the entire memory budget for
// responses.
func (s *Share) TooLarge(err error) bool { return errors.Is(err, s.capacity.errTooLarge) }

// availableLocked returns how much more memory a response that holds the given bytes may reserve.
// See "Fair shares" in the package documentation.
func (s *Share) availableLocked(held int64) int64 {
	r := s.capacity
	free, minor := r.bytes-r.mu.used, r.bytes/minorDivisor
	always := min(free, minor-max(s.minor, held))
	switch {
	case len(r.mu.shares) <= 1 || s.used-held <= minor:
		return free
	case r.mu.starved:
		return always
	}
	return max(always, (free-s.used)/2)
}

// loanLocked returns how much memory a queued request may borrow beyond its cluster's share. See
// "Clients that do not read" in the package documentation.
func (s *Share) loanLocked(w *Reservation) int64 {
	r := s.capacity
	if !s.blocked || s.borrower != nil || r.mu.starved || w.queuedAt.Before(s.stalledAt) {
		return 0
	}
	return (r.bytes - r.mu.used) / 2
}

// ownLocked returns the memory that the cluster holds, without the borrowed part.
func (s *Share) ownLocked() int64 {
	if s.borrower == nil {
		return s.used
	}
	return s.used - s.borrower.held
}

// minorPart returns the size of a reservation if it is minor, and otherwise 0.
func (r *Capacity) minorPart(bytes int64) int64 {
	if bytes > r.bytes/minorDivisor {
		return 0
	}
	return bytes
}

// exemptLeftLocked returns how many more bytes the cluster's responses may use without waiting for
// memory (see exemptBytes and smallBytes).
func (s *Share) exemptLeftLocked(small bool) int64 {
	limit := max(s.capacity.bytes/exemptPerShare, 4*exemptBytes)
	left := min(limit-s.exempt, exemptShares*limit-s.capacity.mu.exempt)
	if small {
		left += limit
	}
	return left
}

// first returns the request at the head of the cluster's queue for memory. The queue must not be
// empty.
func (s *Share) first() *Reservation { return s.waiting.Front().Value.(*Reservation) }

func (s *Share) enqueueLocked(w *Reservation) *list.Element {
	if s.waiting.Len() == 0 {
		s.capacity.mu.queued[s], s.served = struct{}{}, time.Now()
	}
	for e := s.waiting.Back(); e != nil; e = e.Prev() {
		if e.Value.(*Reservation).rank <= w.rank {
			return s.waiting.InsertAfter(w, e)
		}
	}
	return s.waiting.PushFront(w)
}

func (s *Share) dequeueLocked(place *list.Element) {
	s.waiting.Remove(place)
	if s.waiting.Len() == 0 {
		delete(s.capacity.mu.queued, s)
		s.blocked = false
	}
}

// grantLocked gives free memory to waiting requests. If some requests must keep waiting, it
// schedules a check for clients that have stopped reading their responses.
func (r *Capacity) grantLocked() {
	for s, place := r.nextLocked(); s != nil; s, place = r.nextLocked() {
		w := place.Value.(*Reservation)
		if w.wanted > s.availableLocked(0) {
			s.borrower = w
		}
		s.dequeueLocked(place)
		s.served = time.Now()
		w.holdLocked(min(w.expected, w.availableLocked()))
		w.wanted = 0 // this attempt has not failed yet
		close(w.ready)
	}
	if (len(r.mu.queued) > 0 || r.mu.starved) && !r.mu.watching {
		r.mu.watching = true
		time.AfterFunc(evictInterval, r.evict)
	}
}

// nextLocked returns the cluster and the request to serve next, or nil if no waiting request fits.
func (r *Capacity) nextLocked() (next *Share, place *list.Element) {
	for s := range r.mu.queued {
		if next == nil || s.used < next.used || (s.used == next.used && s.served.Before(next.served)) {
			if e := s.nextLocked(); e != nil {
				next, place = s, e
			}
		}
	}
	return next, place
}

// nextLocked returns the cluster's request to serve next, or nil if it does not fit.
func (s *Share) nextLocked() *list.Element {
	available := s.availableLocked(0)
	if w := s.first(); w.awaited <= available && (!s.blocked || w.rank == 0) {
		return s.waiting.Front()
	}
	for e := s.waiting.Back(); e != nil && s.blocked; e = e.Prev() {
		if w := e.Value.(*Reservation); w.wanted <= max(available, s.loanLocked(w)) {
			return e
		}
	}
	return nil
}

const (
	// stallTimeout is how long a response may make no progress while any request waits for memory.
	// Its own time in the queue counts too, down to minStallTimeout. Otherwise each group of frozen
	// clients in the queue would hold the memory for another stallTimeout.
	stallTimeout    = 30 * time.Second
	minStallTimeout = 5 * time.Second
	// blockedAfter is the time without progress after which a response counts toward Share.blocked.
	blockedAfter = 2 * time.Second
	// These shorter timeouts apply to the responses of a cluster that uses more than its fair share
	// of the memory, while a cluster below its fair share is waiting. Such a response is aborted
	// after unfairStallTimeout without progress, or after unfairSendTimeout in total.
	unfairStallTimeout = 2 * time.Second
	unfairSendTimeout  = 10 * time.Second
	// starveAfter is how long a cluster's queue may stand still before its requests get help.
	starveAfter = 500 * time.Millisecond
	// A starving cluster restricts its neighbors only part of the time, because that does not help
	// while long-lived responses hold the memory.
	restrictFor, restrictEvery = 2 * time.Second, 8 * time.Second

	evictInterval = 250 * time.Millisecond
)

// evict frees memory for waiting requests, by aborting responses that their clients read too
// slowly. It also detects starving and blocked clusters.
//
// A starving cluster first restricts its neighbors. Only one interval later do its requests accept
// less than their estimates, because the neighbors have freed memory by then.
func (r *Capacity) evict() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.starved = false
	stalled, longest := map[*Share]int64{}, map[*Share]time.Duration{}
	for a := range r.mu.sending {
		if d := a.stalled(); d >= blockedAfter && a.held > 0 {
			longest[a.share] = max(longest[a.share], d)
			stalled[a.share] += a.held
		}
	}
	for s := range r.mu.queued {
		s.blocked = stalled[s] > s.ownLocked()/2
		s.stalledAt = time.Now().Add(blockedAfter - longest[s])
		waited := time.Since(s.served)
		restricts := waited >= starveAfter && (waited-starveAfter)%restrictEvery < restrictFor
		r.mu.starved = r.mu.starved || (restricts && s.used <= r.bytes/minorDivisor)
		for e := s.waiting.Front(); e != nil && waited >= starveAfter+evictInterval; e = e.Next() {
			a := e.Value.(*Reservation)
			a.awaited = a.wanted
		}
	}
	for a := r.victimLocked(); a != nil; a = r.victimLocked() {
		a.share.aborted++
		a.releaseLocked()
		if a.abort != nil {
			// Abort in a goroutine, because closing a TLS connection can take seconds if the client
			// does not read.
			go a.abort()
		}
	}
	r.mu.watching = false
	r.grantLocked()
}

// victimLocked returns the largest response that should be aborted, or nil.
func (r *Capacity) victimLocked() (victim *Reservation) {
	if len(r.mu.queued) == 0 {
		return nil
	}
	// least is the smallest amount that a waiting cluster would hold with its next request.
	active, least := map[*Share]bool{}, r.bytes+1
	for s := range r.mu.queued {
		active[s] = true
		least = min(least, s.used+s.first().awaited)
	}
	for a := range r.mu.sending {
		if a.held > 0 {
			active[a.share] = true
		}
	}
	fair := r.bytes / int64(len(active))
	for a, began := range r.mu.sending {
		sending, stalled := time.Since(began), a.stalled()
		unfair := least <= fair && a.share.ownLocked() > fair && (stalled >= unfairStallTimeout || sending >= unfairSendTimeout)
		timeout := max(stallTimeout-a.waited, minStallTimeout)
		if a == a.share.borrower && least <= fair && a.share.used > fair {
			timeout = minStallTimeout
		}
		if a.held > 0 && (unfair || stalled >= timeout) && (victim == nil || a.held > victim.held) {
			victim = a
		}
	}
	return victim
}

const (
	// gcThreshold is the amount of released response memory that justifies a garbage collection.
	gcThreshold = 64 << 20
	// gcDelay is how long a forced garbage collection is delayed, so that large responses in
	// progress can finish first.
	gcDelay = 5 * time.Second
)

// tidyLocked adds to the count of released response memory. Once the count reaches gcThreshold, it
// schedules a forced garbage collection. Otherwise the runtime would not collect this memory until
// the heap has grown again.
func (r *Capacity) tidyLocked(given int64) {
	before := r.mu.untidy
	r.mu.untidy += given
	if before < gcThreshold && r.mu.untidy >= gcThreshold {
		time.AfterFunc(gcDelay, r.tidy)
	}
}

func (r *Capacity) tidy() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.used > 0 {
		time.AfterFunc(gcDelay, r.tidy)
		return
	}
	r.mu.untidy = 0
	go runtime.GC() // without the lock
}
