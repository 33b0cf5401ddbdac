package memlimit

import (
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// These divisors set the sizes of the three memory pools that tenants share. For example, the
	// pool for requests is the heap limit divided by requestsOfHeap.
	requestsOfHeap = 8
	sessionsOfHeap = 2
	eventsOfHeap   = 8
	// These divisors limit one tenant's use of a shared memory pool. A tenant may hold at most the
	// pool's remaining free memory, divided by the divisor. For example, a lone tenant can get a
	// quarter of the sessions pool, which is a third of the three quarters left free. Many tenants
	// together can get nearly the whole pool.
	sessionsOfFree = 3
	eventsOfFree   = 1
	// minAccount is the number of bytes that a tenant may always use in a memory pool, even if the
	// pool is full.
	minAccount = 2 << 20
)

// ErrExhausted is returned when a tenant has used up its memory budget.
var ErrExhausted = status.Error(codes.ResourceExhausted,
	"kvd: the tenant has used up its share of this member's memory: use fewer concurrent requests, connections, watches or leases")

// Pools holds the memory pools that the tenants of a host share: for requests, for client sessions
// and for watch events. Response memory is managed separately.
type Pools struct {
	requests         *Capacity
	sessions, events pool
}

type pool struct {
	// The size of the pool is the heap limit divided by ofHeap.
	heap           *atomic.Int64
	ofHeap, ofFree int64
	used           atomic.Int64
}

func (p *pool) bytes() int64 { return p.heap.Load() / p.ofHeap }

// processHeap caches the heap limit of this process for the pools that follow it.
var processHeap atomic.Int64

// SetHeapLimit sets Go's memory limit, and resizes the pools for sessions and events that were
// sized for the limit of this process. A [Capacity] keeps its size, because its queued requests
// wait for amounts that a smaller Capacity could never grant.
func SetHeapLimit(bytes int64) {
	debug.SetMemoryLimit(bytes)
	processHeap.Store(heapLimit())
}

// NewPools sizes the pools for a heap limit. Zero means the limit of this process.
func NewPools(bytes int64) *Pools {
	heap := new(atomic.Int64)
	if bytes <= 0 {
		heap, bytes = &processHeap, heapLimit()
	}
	heap.Store(bytes)
	return &Pools{
		requests: New(bytes / requestsOfHeap),
		sessions: pool{heap: heap, ofHeap: sessionsOfHeap, ofFree: sessionsOfFree},
		events:   pool{heap: heap, ofHeap: eventsOfHeap, ofFree: eventsOfFree},
	}
}

// Budget is one tenant's memory budget: its part of each of the host's shared Pools.
type Budget struct {
	// Requests accounts for the memory of large requests while they are received and executed.
	Requests *Share
	// Sessions accounts for the memory of connections, calls, watches, leases, users and roles.
	Sessions Account
	// Events accounts for the memory of watch events that have not been sent to their clients yet.
	Events Account
	// EventWaits counts how often watches fell behind because the tenant's memory budget for events
	// was used up.
	EventWaits atomic.Uint64

	// mu guards senders, which maps each event stream to the function that disconnects its client,
	// and checked, the time at which EvictStalled last looked at them.
	mu      sync.Mutex
	senders map[*Sender]func()
	checked time.Time
}

// Open returns the memory budget for a new tenant. The caller must close the budget.
func (p *Pools) Open() *Budget {
	return &Budget{
		Requests: p.requests.Share(), Sessions: Account{pool: &p.sessions}, Events: Account{pool: &p.events}, senders: map[*Sender]func(){},
	}
}

// Close removes the tenant from those among which request memory is divided. It frees no memory:
// each outstanding reservation must still be released.
func (b *Budget) Close() { b.Requests.Close() }

// Bytes returns the memory that the tenant holds.
func (b *Budget) Bytes() int64 {
	return b.Requests.Stats().Bytes + b.Sessions.Bytes() + b.Events.Bytes()
}

// Use is the purpose of a memory request. Its value is a threshold in eighths: with a value of 6,
// requests are rejected once the tenant's Account is 6/8 full. Leases and watches have lower
// thresholds than connections and calls. So a tenant with too many leases or watches can still
// connect and remove them.
type Use int64

// The kinds of memory use, in the order in which they are rejected as a tenant's Account fills up.
const (
	ForState      Use = 4
	ForWatch      Use = 6
	ForConnection Use = 7
	ForCall       Use = 8
)

// Account tracks how much memory one tenant uses in a pool that all tenants share. Its methods
// never wait and take no lock.
type Account struct {
	pool           *pool
	used, rejected atomic.Int64
	// calls is how many of the used bytes belong to short-lived unary calls.
	calls atomic.Int64
}

// Bytes returns the memory that the account holds.
func (a *Account) Bytes() int64 { return a.used.Load() }

// PoolBytes returns the size of the memory pool that this account shares with other tenants'
// accounts.
func (a *Account) PoolBytes() int64 { return a.pool.bytes() }

// Rejected returns how many requests for memory the account has rejected.
func (a *Account) Rejected() uint64 { return uint64(a.rejected.Load()) }

// Add adds bytes to the account without checking its limit. A negative value releases memory.
func (a *Account) Add(bytes int64) {
	a.used.Add(bytes)
	a.pool.used.Add(bytes)
}

// MarkCalls marks some of the account's bytes as belonging to short-lived calls. A negative value
// removes the mark. Marked bytes count only when another call asks for memory, so a burst of calls
// does not cause connections, watches or leases to be rejected.
func (a *Account) MarkCalls(bytes int64) { a.calls.Add(bytes) }

// Full reports whether the account is over its limit for the given kind of use.
func (a *Account) Full(use Use) bool { return a.usedFor(use) > a.limit(use) }

func (a *Account) usedFor(use Use) int64 {
	if use == ForCall {
		return a.used.Load()
	}
	return a.used.Load() - a.calls.Load()
}

func (a *Account) limit(use Use) int64 {
	return max((a.pool.bytes()-a.pool.used.Load())/a.pool.ofFree, minAccount) / int64(ForCall) * int64(use)
}

// Used returns the utilization of the account or of its shared pool, whichever is higher, as a
// fraction. At 1, the account starts to reject requests for memory, or the pool is full.
func (a *Account) Used() float64 {
	return max(float64(a.usedFor(ForState))/float64(a.limit(ForState)), float64(a.pool.used.Load())/float64(a.pool.bytes()))
}

// Charge adds bytes, or returns ErrExhausted if they do not fit.
func (a *Account) Charge(bytes int64, use Use) error {
	a.Add(bytes)
	if a.Full(use) {
		a.Add(-bytes)
		a.rejected.Add(1)
		return ErrExhausted
	}
	return nil
}

// Hold is a resizable memory reservation in an Account. It is safe for concurrent use.
type Hold struct {
	account  *Account
	mu       sync.Mutex
	bytes    int64
	released bool
}

// Hold returns a new, empty memory reservation in the account. The caller must release it.
func (a *Account) Hold() *Hold { return &Hold{account: a} }

// Grow enlarges the reservation by the given bytes, or returns ErrExhausted if they do not fit.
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

// Set changes the reservation to the given size, even if that exceeds the account's limit.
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
