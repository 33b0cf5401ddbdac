package room

import (
	"container/list"
	"context"
	"errors"
	"math"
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
	// A share's exempt bytes are limited to 1/exemptPerShare of the room. The limit for all shares
	// together is exemptShares times as much.
	exemptPerShare = 16
	exemptShares   = 4
	// Responses may use 1/shareOfHeap of the heap limit.
	shareOfHeap = 2
	// assumedHeap is used as the heap limit if none is set.
	assumedHeap = 8 << 30
)

var (
	// errFull ends the reading of a response that has to wait for memory.
	errFull = status.Error(codes.ResourceExhausted, "kvd: no memory is free for the response")
	// errRequestEnded ends the reading of a response whose request has ended.
	errRequestEnded = status.Error(codes.ResourceExhausted, "kvd: the request has ended before its response was complete")
)

// Room is the memory for the responses of one process.
type Room struct {
	bytes       int64
	errTooLarge error
	mu          struct {
		sync.Mutex
		used, exempt int64
		// shares counts the open shares, and queued holds those with waiting requests.
		shares int
		queued map[*Share]struct{}
		// sending holds the responses that are complete and not yet written.
		sending map[*Answer]struct{}
		// watching is set while the timer of evict runs.
		watching bool
		// untidy is what was released since the last garbage collection that tidy ran.
		untidy int64
	}
}

// Share is one cluster's use of a Room.
type Share struct {
	room *Room
	// overdraft is the memory of responses that did not fit and could not be refused.
	overdraft atomic.Int64
	// The rest is guarded by the room's lock.
	used, exempt int64
	aborted      uint64
	closed       bool
	// lastLarge is the size of the last large response. It predicts that of a response that has to
	// wait. Otherwise many would each get a part of what they need, and none could finish.
	lastLarge int64
	// waiting holds *waiter, by rank. arrivals is the highest rank that a request has had.
	waiting  list.List
	arrivals uint64
}

// Flow is a source of requests to one share, such as a connection. Flows take turns in the queue,
// so a request does not wait behind the whole backlog of another flow.
type Flow struct{ lastRank uint64 }

// waiter is a request that waits for memory.
type waiter struct {
	answer *Answer
	want   int64
	rank   uint64
	ready  chan struct{}
}

// New returns a room of the given size. Zero means a part of the heap's limit.
func New(bytes int64) *Room {
	if bytes <= 0 {
		bytes = heapLimit() / shareOfHeap
	}
	r := &Room{bytes: bytes, errTooLarge: status.Errorf(codes.ResourceExhausted,
		"etcdserver: response is too large: it takes more than the %d MiB of memory that this member has for responses; "+
			"request fewer keys at a time (limit)", bytes>>20)}
	r.mu.queued, r.mu.sending = map[*Share]struct{}{}, map[*Answer]struct{}{}
	return r
}

func heapLimit() int64 {
	// A negative limit only reads the current one.
	if limit := debug.SetMemoryLimit(-1); limit != math.MaxInt64 {
		return limit
	}
	return assumedHeap
}

// Refused reports whether a response was discarded for lack of memory.
func Refused(err error) bool { return status.Code(err) == codes.ResourceExhausted }

// isFull reports whether err is errFull, which callers may have turned into an equal status.
func isFull(err error) bool { return errors.Is(err, errFull) }

// Share opens the share of a cluster.
func (r *Room) Share() *Share {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.shares++
	return &Share{room: r}
}

// Close stops reserving memory for the cluster. Responses under way are not affected.
func (s *Share) Close() {
	r := s.room
	r.mu.Lock()
	defer r.mu.Unlock()
	if !s.closed {
		s.closed = true
		r.mu.shares--
		r.grantLocked()
	}
}

// Answer begins a response.
func (s *Share) Answer() *Answer { return s.Copies(1) }

// Copies begins a response that will be in memory n times.
func (s *Share) Copies(n int64) *Answer { return &Answer{share: s, copies: n} }

// Reserve takes a fixed amount of memory. If none is free, it returns a function that queues for it
// instead. flow may be nil.
func (s *Share) Reserve(bytes int64, flow *Flow) (_ *Answer, wait func(context.Context) (*Answer, error)) {
	a, want := &Answer{share: s, copies: 1, flow: flow}, min(bytes, s.room.bytes)
	if a.Take(Size{Kept: want}) == nil {
		return a, nil
	}
	a.Release()
	a.wanted = want
	return nil, func(ctx context.Context) (*Answer, error) { return a.Again(ctx, errFull) }
}

// Overdrawn reports whether the share holds much memory that did not fit. The caller should then
// wait for memory before it causes another response.
func (s *Share) Overdrawn() bool { return s.overdraft.Load() > s.room.bytes/exemptPerShare }

// Stats describes a share.
type Stats struct {
	// Bytes is the memory that its responses hold, exempt bytes included.
	Bytes int64
	// Waiting counts the requests that wait for memory.
	Waiting int
	// Aborted counts the responses that were aborted because their clients did not read them.
	Aborted uint64
}

// Stats returns the current state of the share.
func (s *Share) Stats() Stats {
	s.room.mu.Lock()
	defer s.room.mu.Unlock()
	return Stats{Bytes: s.used + s.exempt, Waiting: s.waiting.Len(), Aborted: s.aborted}
}

// TooLarge reports whether err rejects a response that is larger than the whole room.
func (s *Share) TooLarge(err error) bool { return errors.Is(err, s.room.errTooLarge) }

// fitsLocked reports whether a response that holds held bytes may have more.
func (s *Share) fitsLocked(held, more int64) bool {
	r := s.room
	free := r.bytes - r.mu.used - more
	return free >= 0 && (r.mu.shares <= 1 || s.used == held || s.used+more <= free)
}

// exemptLeftLocked returns how many more bytes of the share can be exempt.
func (s *Share) exemptLeftLocked() int64 {
	limit := max(s.room.bytes/exemptPerShare, 4*exemptBytes)
	return min(limit-s.exempt, exemptShares*limit-s.room.mu.exempt)
}

// first returns the next request of a queued share.
func (s *Share) first() *waiter { return s.waiting.Front().Value.(*waiter) }

func (s *Share) enqueueLocked(w *waiter) *list.Element {
	s.room.mu.queued[s] = struct{}{}
	for e := s.waiting.Back(); e != nil; e = e.Prev() {
		if e.Value.(*waiter).rank <= w.rank {
			return s.waiting.InsertAfter(w, e)
		}
	}
	return s.waiting.PushFront(w)
}

func (s *Share) dequeueLocked(place *list.Element) {
	if s.waiting.Remove(place); s.waiting.Len() == 0 {
		delete(s.room.mu.queued, s)
	}
}

// grantLocked gives memory to waiting requests, and watches for stalled clients if some are left.
func (r *Room) grantLocked() {
	for len(r.mu.queued) > 0 {
		var next *Share
		for s := range r.mu.queued {
			if s.fitsLocked(0, s.first().want) && (next == nil || s.used < next.used) {
				next = s
			}
		}
		if next == nil {
			if !r.mu.watching {
				r.mu.watching = true
				time.AfterFunc(evictInterval, r.evict)
			}
			return
		}
		w := next.first()
		next.dequeueLocked(next.waiting.Front())
		w.answer.holdLocked(w.want)
		close(w.ready)
	}
}
