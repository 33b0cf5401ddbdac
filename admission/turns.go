package admission

import (
	"cmp"
	"container/list"
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/pressure"
)

const (
	// Large writes are limited by their bytes in flight, not by their number. writeUnit is how many
	// bytes count like one large read. minWriteBytes is the lowest normal limit.
	writeUnit     = 1 << 20
	minWriteBytes = 8 << 20
	// requestsPerCPU is how many small requests a tenant may have in flight per CPU before further
	// ones need a concurrency slot (Turn).
	requestsPerCPU = 16
	// turnExpiry is how long a granted concurrency slot (Turn) counts toward the host-wide limit.
	turnExpiry = 100 * time.Millisecond
	// pollInterval is how often the queues are checked again while requests are waiting. Polling is
	// needed because time alone can unblock a request: another request's concurrency slot can
	// expire, or the throttling of its tenant can end.
	pollInterval = 5 * time.Millisecond
)

// Host hands out concurrency slots (turns) to the requests of all tenants on one host. It has no
// goroutine, and runs a timer only while requests are waiting.
type Host struct {
	origin time.Time
	// short reports whether the host is short of CPU, disk or memory.
	short func() bool
	// A tenant's small requests beyond the first uncrowded are called crowded. crowded counts those
	// of all tenants. They need turns only until the time crowdedUntil.
	uncrowded             int64
	crowded, crowdedUntil atomic.Int64
	// leaderBytes limits the large writes of a tenant that yields to a lagging writer.
	leaderBytes int64

	// mu guards the following fields, and those of Tenant and Turn that are not atomic.
	mu      sync.Mutex
	queues  [stageCount]queue
	polling bool
	// writers holds the busy writers, which compete for write throughput, and the time at which
	// each will count as idle or stalled. The queue for turns does not show them, because their
	// backlog often waits for request memory instead.
	writers map[*Tenant]time.Duration
}

// queue limits the total cost of the requests that run concurrently at one stage. A request is
// admitted whenever the current total is below the limit, so even a request that costs more than
// the limit can run.
type queue struct {
	// limit is the normal limit on the total cost of running requests.
	limit int64
	// floor is the lowest limit under throttling, or 0 if the queue is never throttled.
	floor    float64
	throttle throttle
	expiry   time.Duration
	// perTenant makes the limit apply to each tenant separately, as well as to the whole host. A
	// long-running request stops counting toward the host's total, but still counts toward its
	// tenant's total.
	perTenant bool

	// running lists the granted concurrency slots (*Turn) that still count toward the limit, oldest
	// first. cost is the sum of their costs, and held also includes the expired slots.
	running    list.List
	cost, held int64
	// rotation lists the tenants that have waiting requests, in round-robin order.
	rotation []*Tenant
}

// NewHost returns a Host whose limits suit the given number of CPUs. Zero means all CPUs.
func NewHost(cpus int) *Host {
	all := int64(cmp.Or(cpus, pressure.WholeCPUs()))
	h := &Host{origin: time.Now(), short: pressure.Short, uncrowded: requestsPerCPU * all,
		leaderBytes: max(all-max(all/4, 1), 1) * writeUnit, writers: map[*Tenant]time.Duration{}}
	for _, s := range []Stage{LargeWrite, LargeRead, JSONRead, ForwardedRead, ForwardedWrite, StreamRead, Scan} {
		// Allow two requests per CPU, so that the CPUs stay busy while some wait for a disk or a
		// peer.
		limit := 2 * all
		if s == LargeWrite {
			limit = max(minWriteBytes, limit*writeUnit)
		}
		h.queues[s] = queue{limit: limit, floor: float64(limit) / (1 << maxCuts), expiry: turnExpiry, perTenant: s != StreamRead}
	}
	h.queues[Concurrency] = queue{limit: math.MaxInt64, floor: float64(h.uncrowded), expiry: turnExpiry}
	h.queues[Snapshot] = queue{limit: 1, perTenant: true} // these turns never count for the host
	h.queues[AdminSnapshot] = h.queues[Snapshot]
	return h
}

func (h *Host) now() time.Duration { return time.Since(h.origin) }

// Tenant holds one tenant's queued requests and admission statistics on a Host. It does not need to
// be closed.
type Tenant struct {
	// Control is the admission control of the tenant's API server. The server sets this field
	// before it serves requests.
	Control *Control
	// Announce, if not nil, makes the tenant's other hosts call Delayed. It must not block.
	// Set it before the first request.
	Announce func()

	host   *Host
	counts [stageCount]counters
	neighbor
	// waiting holds one queue per stage, with a *Turn for each waiting request, in order of
	// arrival. queued is the total length of these queues.
	waiting [stageCount]list.List
	queued  int
	// cost is, for each stage, the total cost of the concurrency slots that the tenant currently
	// holds.
	cost   [stageCount]int64
	writer writer
}

// Tenant returns the admission state for a new tenant on this host.
func (h *Host) Tenant() *Tenant {
	return &Tenant{host: h}
}

// Turn is a concurrency slot: the permission for one request to run at a stage that limits
// concurrency. A nil Turn means that the request needed no slot.
type Turn struct {
	tenant *Tenant
	stage  Stage
	cost   int64
	// ready is closed when the slot is granted to the waiting request.
	ready chan struct{}
	// place is this slot's element in the list that currently holds it. That list is Tenant.waiting
	// while the request is queued, and then queue.running until the slot expires.
	place             *list.Element
	expires           time.Duration
	granted, released bool
}

// Await waits for a concurrency slot (Turn) at stage s. The caller must release the slot, unless
// Await fails. cost is the size in bytes for LargeWrite, and otherwise 1. t may be nil.
func (t *Tenant) Await(ctx context.Context, s Stage, cost int64) (*Turn, error) {
	if t == nil || (s == Concurrency && int64(t.host.now()) >= t.host.crowdedUntil.Load()) || s.Exempt(ctx, nil) {
		return nil, nil
	}
	turn, granted := t.enqueue(s, cost)
	if granted {
		return turn, nil
	}
	return turn, t.wait(ctx, s, func(ctx context.Context) error {
		select {
		case <-turn.ready:
			return nil
		case <-ctx.Done():
			turn.Release()
			return ctx.Err()
		}
	})
}

// AwaitStreamRead calls Await for the stage StreamRead. It returns a plain release function, so
// that callers need not import this package.
func (t *Tenant) AwaitStreamRead(ctx context.Context) (release func(), err error) {
	turn, err := t.Await(ctx, StreamRead, 1)
	return turn.Release, err
}

// enqueue asks for a concurrency slot (Turn) without waiting, and reports whether the slot was
// granted at once. The caller must release the Turn in either case.
func (t *Tenant) enqueue(s Stage, cost int64) (_ *Turn, granted bool) {
	h, turn := t.host, &Turn{tenant: t, stage: s, cost: cost, ready: make(chan struct{})}
	h.mu.Lock()
	defer h.mu.Unlock()
	if q := &h.queues[s]; t.waiting[s].Len() == 0 {
		q.rotation = append(q.rotation, t)
	}
	turn.place = t.waiting[s].PushBack(turn)
	t.queued++
	h.grantLocked(s)
	return turn, turn.granted
}

// Release frees the concurrency slot or, if the slot has not been granted yet, leaves the queue. It
// may be called more than once.
func (turn *Turn) Release() { turn.release(true) }

// release implements Release. completed is false if the request's attempt was discarded.
func (turn *Turn) release(completed bool) {
	if turn == nil {
		return
	}
	t := turn.tenant
	t.host.mu.Lock()
	defer t.host.mu.Unlock()
	switch {
	case turn.released:
		return
	case turn.granted:
		q := &t.host.queues[turn.stage]
		if completed {
			q.restAfter(turn, t.host.now())
		}
		q.held -= turn.cost
		t.cost[turn.stage] -= turn.cost
		turn.expireLocked()
	default:
		turn.dequeueLocked()
	}
	turn.released = true
	t.host.grantLocked(turn.stage)
}

func (turn *Turn) dequeueLocked() {
	t, q := turn.tenant, &turn.tenant.host.queues[turn.stage]
	t.queued--
	t.waiting[turn.stage].Remove(turn.place)
	if t.waiting[turn.stage].Len() == 0 {
		q.rotation = slices.DeleteFunc(q.rotation, func(other *Tenant) bool { return other == t })
	}
}

// expireLocked stops counting a granted concurrency slot toward the host-wide limit.
func (turn *Turn) expireLocked() {
	if q := &turn.tenant.host.queues[turn.stage]; turn.place != nil {
		q.running.Remove(turn.place)
		q.cost, turn.place = q.cost-turn.cost, nil
	}
}

// grantLocked admits as many waiting requests of a stage as its limit allows. If some requests must
// keep waiting, it starts a timer to check again.
func (h *Host) grantLocked(s Stage) {
	q, now := &h.queues[s], h.now()
	for q.running.Len() > 0 && q.running.Front().Value.(*Turn).expires <= now {
		q.running.Front().Value.(*Turn).expireLocked()
	}
	for i := q.next(s, now); i >= 0; i = q.next(s, now) {
		t := q.rotation[i]
		q.rotation = append(slices.Delete(q.rotation, i, i+1), t)
		turn := t.waiting[s].Front().Value.(*Turn)
		turn.dequeueLocked()
		if s == LargeWrite {
			t.admitWriteLocked(now, turn.cost)
		}
		turn.granted, turn.expires, turn.place = true, now+q.expiry, q.running.PushBack(turn)
		q.cost += turn.cost
		q.held += turn.cost
		t.cost[s] += turn.cost
		close(turn.ready)
	}
	if len(q.rotation) > 0 && !h.polling {
		h.polling = true
		time.AfterFunc(pollInterval, h.poll)
	}
}

// next returns the position in q.rotation of the tenant to serve next, or -1 if all have reached
// their limits. The tenant that holds the least goes first. With plain round-robin, a tenant with
// slow requests would hold most of the slots. Queues without a limit per tenant do use round-robin,
// because a tenant's stalled clients can hold any number of their slots.
func (q *queue) next(s Stage, now time.Duration) int {
	best := -1
	for i, t := range q.rotation {
		limit := q.limitFor(t, now)
		fits := float64(q.cost) < limit && (!q.perTenant || float64(t.cost[s]) < limit)
		fits = fits && (now >= q.throttle.restUntil || t == q.throttle.exempt)
		fits = fits && (s != LargeWrite || now >= t.writer.leadsUntil || t.cost[s] < t.host.leaderBytes)
		if fits && (best < 0 || (q.perTenant && t.cost[s] < q.rotation[best].cost[s])) {
			best = i
		}
	}
	return best
}

func (h *Host) poll() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.polling = false
	for s := Concurrency; s < stageCount; s++ {
		h.grantLocked(s)
	}
}

const (
	// busyFor is how long a tenant counts as a busy writer after it has had a backlog.
	busyFor = 500 * time.Millisecond
	// ignoreFor is how long no tenant yields to a writer that could not catch up.
	ignoreFor = 8 * time.Second
)

// writer is the state with which busy tenants share the write throughput equally.
type writer struct {
	// lag is how many bytes less than the leading tenant this one has written as a busy writer.
	lag int64
	// Until leadsUntil, the tenant yields to a lagging writer. Until ignoredUntil, no other tenant
	// yields to this one.
	leadsUntil, ignoredUntil time.Duration
}

// admitWriteLocked records a large write that is about to be admitted.
//
// With equal bytes in flight, the busy writer with the lower latency would always write more. So
// the leading tenant gets a lower limit while another one lags by more than the normal limit. If
// the lag keeps growing, yielding does not help that tenant, and it is ignored for a while.
func (t *Tenant) admitWriteLocked(now time.Duration, size int64) {
	p, h, q := &t.writer, t.host, &t.host.queues[LargeWrite]
	if backlog := t.cost[LargeWrite] + size*int64(t.waiting[LargeWrite].Len()); backlog >= q.limit/2 {
		h.writers[t] = now + busyFor
	}
	maps.DeleteFunc(h.writers, func(_ *Tenant, until time.Duration) bool { return until <= now })
	lead, busy := max(size-p.lag, 0), h.writers[t] != 0
	p.lag, p.leadsUntil = max(p.lag-size, 0), 0
	for w, busyUntil := range h.writers {
		if w != t && busy && now >= w.writer.ignoredUntil {
			if w.writer.lag += lead; w.writer.lag > 3*q.limit {
				w.writer.lag, w.writer.ignoredUntil = 0, now+ignoreFor
			} else if w.writer.lag > p.lag+q.limit {
				p.leadsUntil = max(p.leadsUntil, busyUntil)
			}
		}
	}
}
