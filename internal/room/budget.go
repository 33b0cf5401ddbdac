package room

import (
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// The size of each pool is the heap limit divided by its constant.
	requestsOfHeap = 8
	sessionsOfHeap = 2
	eventsOfHeap   = 8
	// An account may hold its pool's free memory divided by this constant. A tenant that is alone
	// gets a quarter of the sessions, and many tenants together get nearly all.
	sessionsOfFree = 3
	eventsOfFree   = 1
	// minAccount is what an account may hold however full its pool is.
	minAccount = 2 << 20
)

// ErrExhausted is returned when a tenant has used up its memory budget.
var ErrExhausted = status.Error(codes.ResourceExhausted,
	"kvd: the tenant has used up its share of this member's memory: use fewer concurrent requests, connections, watches or leases")

// Pools is the memory that the tenants of a host share, apart from that for responses.
type Pools struct {
	requests         *Room
	sessions, events pool
}

type pool struct {
	bytes, ofFree int64
	used          atomic.Int64
}

// NewPools sizes the pools for a heap limit. Zero means the limit of this process.
func NewPools(heap int64) *Pools {
	if heap <= 0 {
		heap = heapLimit()
	}
	return &Pools{
		requests: New(heap / requestsOfHeap),
		sessions: pool{bytes: heap / sessionsOfHeap, ofFree: sessionsOfFree},
		events:   pool{bytes: heap / eventsOfHeap, ofFree: eventsOfFree},
	}
}

// Budget is one tenant's part of the Pools.
type Budget struct {
	// Requests holds large requests while they are received and executed.
	Requests *Share
	// Sessions holds connections, calls, watches, leases, users and roles.
	Sessions Account
	// Events holds the watch events that wait for their clients.
	Events Account
	// EventWaits counts how often watches fell behind because Events was full.
	EventWaits atomic.Uint64

	senders senders
}

// Open returns the budget of a tenant, which must be closed.
func (p *Pools) Open() *Budget {
	return &Budget{Requests: p.requests.Share(), Sessions: Account{pool: &p.sessions}, Events: Account{pool: &p.events}}
}

// Close ends the tenant's claim to a share. Memory that is still held is released by its holders.
func (b *Budget) Close() { b.Requests.Close() }

// Bytes returns the memory that the tenant holds.
func (b *Budget) Bytes() int64 {
	return b.Requests.Stats().Bytes + b.Sessions.Bytes() + b.Events.Bytes()
}

// Use is a purpose of memory. Its value is the part of an account, in eighths, that may be filled
// for that purpose. So a tenant with too many leases or watches can still connect and remove them.
type Use int64

// The purposes, from the first to be rejected to the last.
const (
	ForState      Use = 4
	ForWatch      Use = 6
	ForConnection Use = 7
	ForCall       Use = 8
)

// Account is one tenant's use of a pool. It never waits and takes no lock.
type Account struct {
	pool           *pool
	used, rejected atomic.Int64
	// calls is the part of used that short calls hold.
	calls atomic.Int64
}

// Bytes returns the memory that the account holds.
func (a *Account) Bytes() int64 { return a.used.Load() }

// PoolBytes returns the size of the pool that the account shares.
func (a *Account) PoolBytes() int64 { return a.pool.bytes }

// Rejected counts the charges that have failed.
func (a *Account) Rejected() uint64 { return uint64(a.rejected.Load()) }

// Add records memory that cannot be refused, or releases memory if bytes is negative.
func (a *Account) Add(bytes int64) {
	a.used.Add(bytes)
	a.pool.used.Add(bytes)
}

// MarkCalls records that some of the account's bytes belong to short calls, or no longer do if
// bytes is negative. Such bytes count only against other calls, so a burst rejects nothing else.
func (a *Account) MarkCalls(bytes int64) { a.calls.Add(bytes) }

// Full reports whether the account holds more than is allowed for a purpose.
func (a *Account) Full(use Use) bool { return a.usedFor(use) > a.limit(use) }

func (a *Account) usedFor(use Use) int64 {
	if use == ForCall {
		return a.used.Load()
	}
	return a.used.Load() - a.calls.Load()
}

func (a *Account) limit(use Use) int64 {
	return max((a.pool.bytes-a.pool.used.Load())/a.pool.ofFree, minAccount) / int64(ForCall) * int64(use)
}

// Used returns how close the account is to its first rejection, or the pool to being full, if that
// is closer. It is 1 at that point.
func (a *Account) Used() float64 {
	return max(float64(a.usedFor(ForState))/float64(a.limit(ForState)), float64(a.pool.used.Load())/float64(a.pool.bytes))
}

// Charge adds bytes, or returns ErrExhausted if they do not fit.
func (a *Account) Charge(bytes int64, use Use) error {
	if a.Add(bytes); a.Full(use) {
		a.Add(-bytes)
		a.rejected.Add(1)
		return ErrExhausted
	}
	return nil
}

// Hold is a changing amount of memory in an account. It is safe for concurrent use.
type Hold struct {
	account  *Account
	mu       sync.Mutex
	bytes    int64
	released bool
}

// Hold returns an empty Hold, which must be released.
func (a *Account) Hold() *Hold { return &Hold{account: a} }

// Grow charges more bytes, like Account.Charge.
func (h *Hold) Grow(bytes int64, use Use) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.released {
		return nil
	}
	err := h.account.Charge(bytes, use)
	if err == nil {
		h.bytes += bytes
	}
	return err
}

// Shrink releases up to the given number of bytes.
func (h *Hold) Shrink(bytes int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.setLocked(max(h.bytes-bytes, 0))
}

// Set changes the amount, whether it fits or not.
func (h *Hold) Set(bytes int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.setLocked(bytes)
}

// Release frees the memory. Later changes have no effect.
func (h *Hold) Release() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.setLocked(0)
	h.released = true
}

func (h *Hold) setLocked(bytes int64) {
	if !h.released && bytes != h.bytes {
		h.account.Add(bytes - h.bytes)
		h.bytes = bytes
	}
}
