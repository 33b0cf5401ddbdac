package admission

import (
	"container/list"
	"context"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Writes and stream messages are limited by their bytes in flight.
	narrowBytes    = 1 << 20
	wideWriteBytes = 8 << 20
	// requestsPerCPU is how many small requests of a tenant may be in flight without a turn.
	requestsPerCPU = 16
	// turnExpiry is how long a turn counts for the host. A stream's turn expires sooner, because
	// the stream may be waiting for its client.
	turnExpiry   = 100 * time.Millisecond
	streamExpiry = 10 * time.Millisecond
	// pollInterval is how often waiting requests notice that turns or protections have expired.
	pollInterval = 5 * time.Millisecond
)

// Host gives turns to the tenants of one host. It has no goroutine, and runs a timer only while
// requests are waiting.
type Host struct {
	origin time.Time
	// protecting is set while protected is not empty.
	protecting atomic.Bool

	// mu guards the following fields, and those of Tenant and Turn that are not atomic.
	mu     sync.Mutex
	queues [stageCount]queue
	// protected holds the tenants that are protected, or were until the last check.
	protected []*Tenant
	polling   bool
}

// queue limits the total cost of the turns of one stage. A turn is granted while the total is below
// the limit, so a request of any cost can run.
type queue struct {
	// narrow is the limit while another tenant is protected, and wide the limit otherwise. If wide
	// is 0, there is no such limit.
	narrow, wide int64
	expiry       time.Duration
	// perTenant applies the limit to each tenant too, including its expired turns.
	perTenant bool

	// running holds the turns that have not expired, oldest first. cost is their total.
	running list.List
	cost    int64
	// rotation holds the tenants that have waiting requests. The first that fits is served next.
	rotation []*Tenant
}

// NewHost returns a Host for a number of CPUs. Zero means those of this process.
func NewHost(cpus int) *Host {
	if cpus == 0 {
		cpus = runtime.GOMAXPROCS(0)
	}
	h, all := &Host{origin: time.Now()}, int64(cpus)
	// Twice as many reads as CPUs keep the CPUs busy while some reads wait for a disk or a peer.
	most := max(all-max(all/4, 1), 1)
	for _, s := range []Stage{LargeRead, ForwardedRead, ForwardedWrite, Scan} {
		h.queues[s] = queue{narrow: most, wide: 2 * all, expiry: turnExpiry, perTenant: true}
	}
	h.queues[LargeWrite] = queue{narrow: most * narrowBytes, wide: max(wideWriteBytes, 2*all*narrowBytes), expiry: turnExpiry, perTenant: true}
	h.queues[StreamMessage] = queue{narrow: most * narrowBytes, expiry: streamExpiry}
	h.queues[StreamRead] = queue{narrow: most, wide: 2 * all, expiry: turnExpiry}
	h.queues[Concurrency] = queue{narrow: requestsPerCPU * all, expiry: turnExpiry}
	for _, s := range []Stage{Snapshot, AdminSnapshot} {
		h.queues[s] = queue{narrow: 1, wide: 1, perTenant: true} // these turns never count for the host
	}
	return h
}

func (h *Host) now() time.Duration { return time.Since(h.origin) }

// Tenant is the state of one tenant on a Host. It needs no closing.
type Tenant struct {
	// Control is that of the tenant's API server, which sets it before it serves.
	Control *Control

	host   *Host
	counts [stageCount]counters
	neighbor
	// waiting holds the *Turn of each waiting request, in order of arrival. queued is their number.
	waiting [stageCount]list.List
	queued  int
	// cost is the total of the tenant's granted turns.
	cost [stageCount]int64
}

// Tenant adds a tenant.
func (h *Host) Tenant() *Tenant { return &Tenant{host: h} }

// Turn is the permission to run at one stage. A nil Turn means that none was needed.
type Turn struct {
	tenant *Tenant
	stage  Stage
	cost   int64
	// ready is closed when a waiting turn is granted.
	ready chan struct{}
	// place is the element in Tenant.waiting, and later that in queue.running until the turn
	// expires.
	place             *list.Element
	expires           time.Duration
	granted, released bool
}

// Await waits for a turn, which the caller must release. cost is the size in bytes for LargeWrite
// and StreamMessage, and otherwise 1. t may be nil.
func (t *Tenant) Await(ctx context.Context, s Stage, cost int64) (*Turn, error) {
	if t == nil || (t.host.queues[s].wide == 0 && !t.host.protecting.Load()) || s.Exempt(ctx, nil) {
		return nil, nil
	}
	turn, granted := t.enqueue(s, cost)
	if granted {
		return turn, nil
	}
	err := t.wait(ctx, s, func(ctx context.Context) error {
		select {
		case <-turn.ready:
			return nil
		case <-ctx.Done():
			turn.Release()
			return ctx.Err()
		}
	})
	if err != nil {
		return nil, err
	}
	return turn, nil
}

// AwaitStreamRead is Await for the stage StreamRead, for packages that do not know this one.
func (t *Tenant) AwaitStreamRead(ctx context.Context) (release func(), err error) {
	turn, err := t.Await(ctx, StreamRead, 1)
	return turn.Release, err
}

// try returns a turn if one is free, and nil otherwise.
func (t *Tenant) try(s Stage, cost int64) *Turn {
	turn, granted := t.enqueue(s, cost)
	if !granted {
		turn.Release()
		return nil
	}
	return turn
}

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

// Release ends a turn, or the wait for it. It may be called more than once.
func (turn *Turn) Release() {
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
	if t.waiting[turn.stage].Remove(turn.place); t.waiting[turn.stage].Len() == 0 {
		q.rotation = slices.DeleteFunc(q.rotation, func(other *Tenant) bool { return other == t })
	}
}

// expireLocked stops counting a granted turn for the host.
func (turn *Turn) expireLocked() {
	if q := &turn.tenant.host.queues[turn.stage]; turn.place != nil {
		q.running.Remove(turn.place)
		q.cost, turn.place = q.cost-turn.cost, nil
	}
}

// grantLocked grants all turns of a stage that fit, and starts the timer if some are left.
func (h *Host) grantLocked(s Stage) {
	q, now := &h.queues[s], h.now()
	for q.running.Len() > 0 && q.running.Front().Value.(*Turn).expires <= now {
		q.running.Front().Value.(*Turn).expireLocked()
	}
	protected, only := h.protectedLocked(now)
	fits := func(t *Tenant) bool {
		limit := q.wide
		if protected && t != only {
			limit = q.narrow
		}
		return limit == 0 || (q.cost < limit && (!q.perTenant || t.cost[s] < limit))
	}
	for i := slices.IndexFunc(q.rotation, fits); i >= 0; i = slices.IndexFunc(q.rotation, fits) {
		t := q.rotation[i]
		q.rotation = append(slices.Delete(q.rotation, i, i+1), t)
		turn := t.waiting[s].Front().Value.(*Turn)
		turn.dequeueLocked()
		turn.granted, turn.expires, turn.place = true, now+q.expiry, q.running.PushBack(turn)
		q.cost += turn.cost
		t.cost[s] += turn.cost
		close(turn.ready)
	}
	if len(q.rotation) > 0 && !h.polling {
		h.polling = true
		time.AfterFunc(pollInterval, h.poll)
	}
}

func (h *Host) poll() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.polling = false
	for s := Concurrency; s < stageCount; s++ {
		h.grantLocked(s)
	}
}
