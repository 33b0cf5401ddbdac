package bulk

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/kvd-io/kvd/internal/pause"
)

const (
	// The rate is between minRate and maxRate bytes per second. maxRate means unlimited.
	minRate = 8 << 20
	maxRate = 1 << 30
	// burst is the work that a tenant may do at once.
	burst = 64 << 20
	// maxCharge bounds the charge for one request, so that the next one does not time out.
	maxCharge = 2 * burst
	// maxWriting bounds the bytes of a tenant's large writes in flight. Without it, many writes
	// could begin before the host notices contention, and delay other tenants for seconds.
	maxWriting = 8 << 20
	// Adjust divides the rate by backoff, or raises it by one part in growth.
	backoff = 4
	growth  = 64
	// recentSteps is for how many calls of Adjust contention is attributed to earlier bulk work,
	// whose garbage collections and disk writes come later.
	recentSteps = 4
	// turnTimeout is how long a request waits for its turn.
	turnTimeout = 30 * time.Second
	// pollInterval is the longest that a waiting request takes to notice a higher rate.
	pollInterval = 100 * time.Millisecond
)

// SharedLasts is how long a host counts as shared after a second cluster was active.
const SharedLasts = 3 * time.Second

// ErrBusy is the error of a request that has waited for turnTimeout.
var ErrBusy = errors.New("this member is busy, and the tenant has exceeded its fair share of large requests")

// Rate is how fast the tenants of a host may do bulk work.
type Rate struct {
	// limit is in bytes per second, or 0 for unlimited.
	limit atomic.Int64
	// worked is set by bulk work, and active by bulk work and by waiting for it.
	worked, active atomic.Bool
	wake           func()
	// scans is how many range reads of a tenant may run without a turn on a shared host.
	scans int64
	// recent is set by bulk work, and cleared recentSteps later.
	recent atomic.Bool
	users  users
	// reads and writes are the latencies of the small requests of tenants that are not paced.
	reads, writes latencies
	// idle counts the calls of Adjust since the last bulk work.
	idle int
}

// NewRate returns an unlimited rate. wake asks the host to call Adjust regularly, and must not
// block.
func NewRate(wake func()) *Rate {
	return &Rate{wake: wake, scans: int64(max(runtime.GOMAXPROCS(0)/2, 1)), users: users{origin: time.Now()}}
}

// Adjust sets the rate for the next step, and reports whether a tenant has done or waited for bulk
// work since the last call. shared says that more than one cluster is active, and contended that
// they have waited for a CPU or the disk. Only one goroutine may call it.
func (r *Rate) Adjust(shared, contended bool) (active bool) {
	if r.idle++; r.worked.Swap(false) {
		r.idle = 0
	}
	r.recent.Store(r.idle < recentSteps)
	slowReads, slowWrites := r.reads.delayed(), r.writes.delayed()
	limit := r.limit.Load()
	if limit == 0 {
		limit = maxRate
	}
	switch {
	case !shared:
		limit = maxRate
	case (contended || slowReads || slowWrites) && r.idle < recentSteps:
		limit = max(limit/backoff, minRate)
	case r.reads.inDebt() || r.writes.inDebt():
		// The pause between two paced requests is no sign that a higher rate would be harmless.
	default:
		limit += limit / growth
	}
	if limit >= maxRate {
		limit = 0
	}
	r.limit.Store(limit)
	return r.active.Swap(false)
}

// Shared reports whether at least two tenants have been active within SharedLasts.
func (r *Rate) Shared() bool { return r.users.twoWithin(SharedLasts) }

// Bucket is one tenant's bulk work. A nil Bucket never waits.
type Bucket struct {
	rate *Rate
	// turn is held by the one large request that runs while the tenant is paced.
	turn    chan struct{}
	writing *semaphore.Weighted
	uses    atomic.Uint64
	// scanning counts the range reads that have begun without a turn.
	scanning atomic.Int64

	mu sync.Mutex
	// spent is all work so far, and paid is how much of it the rate had covered when updated.
	spent, paid int64
	updated     time.Time
}

// Bucket returns the bucket of a tenant.
func (r *Rate) Bucket() *Bucket {
	return &Bucket{rate: r, turn: make(chan struct{}, 1), writing: semaphore.NewWeighted(maxWriting)}
}

// Uses returns a counter that grows while the tenant does or waits for bulk work.
func (b *Bucket) Uses() uint64 {
	if b == nil {
		return 0
	}
	return b.uses.Load()
}

// account adds work, and returns the totals.
func (b *Bucket) account(work int64) (spent, paid int64) {
	b.uses.Add(1)
	b.rate.users.note(b)
	b.mu.Lock()
	defer b.mu.Unlock()
	now, limit := time.Now(), b.rate.limit.Load()
	if limit == 0 { // forgive all but the last burst, so that sustained work waits once a limit is set
		limit, b.paid = minRate, max(b.paid, b.spent-burst)
	}
	b.paid += int64(min(now.Sub(b.updated).Seconds()*float64(limit), float64(b.spent-b.paid)))
	b.spent, b.updated = b.spent+work, now
	return b.spent, b.paid
}

// Charge records work that has been done.
func (b *Bucket) Charge(work int64) {
	if b == nil {
		return
	}
	b.account(min(work, maxCharge))
	b.rate.worked.Store(true)
	b.rate.recent.Store(true)
	if !b.rate.active.Swap(true) {
		b.rate.wake()
	}
}

// Observe records the latency of a small request. It ignores the requests of a tenant that is doing
// sustained bulk work, because the rate protects the other tenants.
func (b *Bucket) Observe(write bool, took time.Duration) {
	b.rate.users.note(b)
	duringBulk := b.rate.recent.Load()
	if duringBulk && b.sustained() {
		return
	}
	kind := &b.rate.reads
	if write {
		kind = &b.rate.writes
	}
	kind.observe(took, duringBulk)
}

// Paced reports whether the tenant's large requests must take turns.
func (b *Bucket) Paced() bool {
	return b != nil && b.rate.limit.Load() != 0 && (b.sustained() || len(b.turn) > 0)
}

// sustained reports whether the tenant has used most of its burst.
func (b *Bucket) sustained() bool {
	spent, paid := b.account(0)
	return spent-paid > burst/2
}

// Pay waits until the rate has covered the tenant's earlier work, and charges more.
func (b *Bucket) Pay(ctx context.Context, work int64) error {
	if b == nil {
		return nil
	}
	spent, _ := b.account(work)
	err := b.await(ctx, spent-work)
	if err != nil {
		b.mu.Lock()
		b.paid = min(b.paid+work, b.spent)
		b.mu.Unlock()
		return err
	}
	b.Charge(0)
	return nil
}

// await returns when all but a burst of the first spent bytes are paid.
func (b *Bucket) await(ctx context.Context, spent int64) error {
	for {
		_, paid := b.account(0)
		debt, limit := spent-paid-burst, b.rate.limit.Load()
		if debt <= 0 || limit == 0 {
			return nil
		}
		b.rate.active.Store(true)
		wait := time.Duration(min(float64(debt)/float64(limit), pollInterval.Seconds()) * float64(time.Second))
		if !pause.For(ctx, wait+time.Millisecond) {
			return ctx.Err()
		}
	}
}

// Write waits until a large write of the given size may begin. The caller must call done when the
// write has ended.
func (b *Bucket) Write(ctx context.Context, bytes int64) (done func(), err error) {
	waiting, cancel := context.WithTimeoutCause(ctx, turnTimeout, ErrBusy)
	defer cancel()
	bytes = min(bytes, maxWriting)
	if b.writing.Acquire(waiting, bytes) != nil {
		return nil, context.Cause(waiting)
	}
	return func() {
		b.Charge(0) // contention until now may be due to this write
		b.writing.Release(bytes)
	}, nil
}

// BeginScan reports whether a range read may begin without a turn, whatever its size. If so, the
// caller must call EndScan. A read is charged only when it ends, so on a shared host many reads
// that begin together would otherwise occupy all CPUs before any of them is noticed.
func (b *Bucket) BeginScan() bool {
	b.rate.users.note(b)
	if b.scanning.Add(1) > b.rate.scans && b.rate.Shared() {
		b.EndScan()
		return false
	}
	return true
}

// EndScan ends a read that BeginScan has allowed.
func (b *Bucket) EndScan() { b.scanning.Add(-1) }

// Turn waits until no other large request of the tenant runs, and its earlier work is paid. The
// caller must charge its work before it calls done.
func (b *Bucket) Turn(ctx context.Context) (done func(), err error) {
	waiting, cancel := context.WithTimeoutCause(ctx, turnTimeout, ErrBusy)
	defer cancel()
	select {
	case b.turn <- struct{}{}:
	case <-waiting.Done():
		return nil, context.Cause(waiting)
	}
	if spent, _ := b.account(0); b.await(waiting, spent) != nil {
		<-b.turn
		return nil, context.Cause(waiting)
	}
	b.Charge(0)
	return func() { <-b.turn }, nil
}
