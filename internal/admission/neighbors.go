package admission

import (
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const (
	// A small request counts as slow if its latency exceeds 2 × the tenant's lowest recent latency
	// + slowMargin.
	slowMargin = 10 * time.Millisecond
	// fastestDecay controls how quickly the estimate of a tenant's lowest latency can rise. An old
	// minimum fades out after roughly this many requests.
	fastestDecay = 256
	// protectFor is how long a tenant's small requests are protected after one of them was slow.
	// Protection means that other tenants get lower concurrency limits.
	protectFor = 10 * time.Second
	// announceInterval is how often a protected tenant with a steady flow of requests asks its
	// other hosts for protection. Each announcement is valid for twice that time.
	announceInterval = 100 * time.Millisecond
	// maxGap applies while busy tenants are throttled in favor of another tenant. The throttling
	// continues between that tenant's requests if they are at most maxGap apart.
	maxGap = 25 * time.Millisecond
	// A tenant with more than maxQueued requests waiting for concurrency slots counts as busy
	// itself, so other tenants are not throttled in its favor.
	maxQueued = 2
)

// neighbor holds the per-tenant state that decides whether other tenants are throttled in this
// tenant's favor. Such a tenant is called protected. All times in neighbor come from Host.now.
type neighbor struct {
	// inFlight counts the tenant's KV requests in progress, including those that wait for a
	// concurrency slot.
	inFlight atomic.Int64
	// fastest holds the tenant's lowest recent latency for small reads (index 0) and small writes
	// (index 1). It estimates the latency on an idle host.
	fastest [2]atomic.Int64
	// quickWrites is set once a small write has taken less than slowMargin, which shows that the
	// disks and links are fast.
	quickWrites atomic.Bool
	// Until the time slowUntil, busy tenants are throttled in favor of this tenant's small
	// requests. It is set to protectFor after the end of each slow small request. lastEnd is the
	// time at which this tenant's last small request ended.
	slowUntil, lastEnd atomic.Int64

	// guarded counts this tenant's running requests in whose favor busy tenants are throttled.
	// After those requests have ended, the throttling continues until the time bridgedUntil.
	guarded      int
	bridgedUntil time.Duration
	// announceAt is the time of the next call of Tenant.Announce, if the requests stay frequent.
	announceAt time.Duration
}

// flight tracks one KV request of a tenant while the request is in progress.
type flight struct {
	tenant *Tenant
	began  time.Duration
	// crowded is set if the tenant already had many requests in progress when this request began.
	// The request then needs a concurrency slot even if it is small.
	crowded bool
	// timed is set if the request should be quick, so that its latency shows a delay by other
	// tenants.
	timed bool
	// frequent is set if the request began less than maxGap after the tenant's previous small
	// request ended.
	frequent bool
	// small is true until the request turns out to be large. guarded is true while other tenants
	// are throttled in favor of this request.
	small, guarded atomic.Bool
}

func (f *flight) begin(t *Tenant, m proto.Message, size int) {
	h := t.host
	f.tenant, f.began = t, h.now()
	f.crowded = t.inFlight.Add(1) > h.queues[Concurrency].narrow
	f.small.Store(size < LargeMessage)
	f.timed = !f.crowded && !mayScan(m)
	if size >= LargeMessage || f.crowded || int64(f.began) >= t.slowUntil.Load() {
		return
	}
	f.frequent = f.began-time.Duration(t.lastEnd.Load()) < maxGap
	f.guarded.Store(true)
	h.mu.Lock()
	first := t.guarded == 0 && !f.frequent // of a series of requests
	announce := !first && f.began >= t.announceAt && t.Announce != nil && !t.busyLocked()
	if first || announce {
		t.announceAt = f.began + announceInterval
	}
	t.guarded++
	t.protectLocked()
	h.mu.Unlock()
	if announce {
		t.Announce()
	}
}

// ProtectBriefly protects the tenant on this host, because another host has called Announce. This
// host may run the tenant's sequencer or replicas, and cannot see the delay that it causes.
func (t *Tenant) ProtectBriefly() {
	t.host.mu.Lock()
	defer t.host.mu.Unlock()
	t.bridgedUntil = t.host.now() + 2*announceInterval
	t.protectLocked()
}

func (t *Tenant) protectLocked() {
	if h := t.host; !slices.Contains(h.protected, t) {
		h.protected = append(h.protected, t)
		h.protecting.Store(true)
	}
}

// busyLocked reports whether the tenant sends so much that it gets no protection.
func (t *Tenant) busyLocked() bool {
	return t.queued > maxQueued || t.inFlight.Load() > t.host.queues[Concurrency].narrow
}

// large marks the request as large. Other tenants are then no longer throttled in its favor.
func (f *flight) large() {
	f.small.Store(false)
	f.unguard(0)
}

// end marks the request as finished. It records the latency only if the request was small and
// succeeded, because a failure has many possible causes besides load from other tenants.
func (f *flight) end(write, succeeded bool) {
	t := f.tenant
	t.inFlight.Add(-1)
	if !f.small.Load() {
		return
	}
	now, fastest := t.host.now(), &t.fastest[0]
	if write {
		fastest = &t.fastest[1]
	}
	if succeeded && f.timed {
		// Update the estimate of the lowest latency. The load and the store are not atomic
		// together, so concurrent requests may lose an update. That does no harm to an estimate.
		took, usual := int64(now-f.began), fastest.Load()
		fastest.Store(min(took, usual+(took-usual)/fastestDecay))
		if took > 2*usual+int64(slowMargin) {
			t.delayed(now)
		} else if write && took < int64(slowMargin) {
			t.quickWrites.Store(true)
		}
	}
	t.lastEnd.Store(int64(now))
	if f.frequent {
		now += maxGap
	}
	f.unguard(now)
}

// delayed starts the protection of a tenant whose small request was slow. It also reduces the
// host's limit for large writes, with two exceptions. The tenant may have delayed itself with large
// writes. And on slow disks or links, large writes need the normal limit to reach their throughput.
func (t *Tenant) delayed(now time.Duration) {
	t.slowUntil.Store(int64(now + protectFor))
	t.host.mu.Lock()
	defer t.host.mu.Unlock()
	if t.quickWrites.Load() && t.cost[LargeWrite] == 0 {
		t.host.reducedUntil = now + protectFor
	}
}

func (f *flight) unguard(bridgedUntil time.Duration) {
	if t := f.tenant; f.guarded.Load() && f.guarded.Swap(false) {
		t.host.mu.Lock()
		defer t.host.mu.Unlock()
		t.guarded--
		t.bridgedUntil = max(t.bridgedUntil, bridgedUntil)
	}
}

// Protecting reports whether any tenant is protected. Background work should then slow down.
func (h *Host) Protecting() bool { return h.Throttled(0) }

// Throttled reports whether the tenant with the given number is throttled in favor of another one.
func (h *Host) Throttled(tenant uint32) bool {
	if !h.protecting.Load() {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	protected, only := h.protectedLocked(h.now())
	return protected && (only == nil || only.number != tenant)
}

// protectedLocked reports whether any tenant is protected, meaning that all other tenants get lower
// concurrency limits in its favor. If exactly one tenant is protected, it also returns that tenant,
// which keeps the normal limits.
func (h *Host) protectedLocked(now time.Duration) (protected bool, only *Tenant) {
	h.protected = slices.DeleteFunc(h.protected, func(t *Tenant) bool { return t.guarded == 0 && t.bridgedUntil <= now })
	h.protecting.Store(len(h.protected) > 0)
	for _, t := range h.protected {
		switch {
		case t.busyLocked():
		case protected:
			return true, nil
		default:
			protected, only = true, t
		}
	}
	return protected, only
}

// mayScan reports whether a request filters or compares a range of keys. Its response
// can be small however much it reads, so a member that forwards it never learns that it was large.
func mayScan(m proto.Message) bool {
	switch r := m.(type) {
	case *pb.RangeRequest:
		filtered := r.MinModRevision|r.MaxModRevision|r.MinCreateRevision|r.MaxCreateRevision != 0
		return len(r.RangeEnd) > 0 && filtered
	case *pb.TxnRequest:
		return slices.ContainsFunc(r.Compare, func(c *pb.Compare) bool { return len(c.RangeEnd) > 0 }) ||
			anyOp(r, func(op *pb.RequestOp) bool { return mayScan(requestOf(op)) })
	}
	return false
}
