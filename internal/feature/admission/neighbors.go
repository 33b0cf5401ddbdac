package admission

import (
	"slices"
	"sync/atomic"
	"time"
)

const (
	// A small request is slow if it takes slowMargin longer than twice the tenant's fastest ones.
	slowMargin = 10 * time.Millisecond
	// fastestDecay is about how many requests it takes to forget a low latency.
	fastestDecay = 256
	// protectFor is how long after a slow request the tenant's small requests are protected.
	protectFor = 10 * time.Second
	// maxGap is the longest pause between a tenant's requests that its protection bridges.
	maxGap = 25 * time.Millisecond
	// A tenant with more than maxQueued requests waiting for turns is busy, and is not protected.
	maxQueued = 2
)

// neighbor is the part of a Tenant that decides whether it is protected. Times are those of
// Host.now.
type neighbor struct {
	// inFlight counts the tenant's requests for keys, including those that wait for a turn.
	inFlight atomic.Int64
	// fastest estimates the latency of a small read, and of a small write, on an idle host.
	fastest [2]atomic.Int64
	// slowUntil is protectFor after the last slow request. lastEnd is when a small request last
	// ended.
	slowUntil, lastEnd atomic.Int64

	// guarded counts the protected requests in flight. bridgedUntil extends the protection after
	// them.
	guarded      int
	bridgedUntil time.Duration
}

// flight is a request for keys that is in flight.
type flight struct {
	tenant *Tenant
	began  time.Duration
	// crowded is set if the tenant had too many requests in flight to need no turn.
	crowded bool
	// frequent is set if the request began within maxGap of the previous one.
	frequent bool
	// small is cleared when the request turns out to be large, and guarded when it loses
	// protection.
	small, guarded atomic.Bool
}

func (f *flight) begin(t *Tenant, small bool) {
	h := t.host
	f.tenant, f.began = t, h.now()
	f.crowded = t.inFlight.Add(1) > h.queues[Concurrency].narrow
	f.small.Store(small)
	if !small || f.crowded || int64(f.began) >= t.slowUntil.Load() {
		return
	}
	f.frequent = f.began-time.Duration(t.lastEnd.Load()) < maxGap
	f.guarded.Store(true)
	h.mu.Lock()
	defer h.mu.Unlock()
	if t.guarded++; !slices.Contains(h.protected, t) {
		h.protected = append(h.protected, t)
		h.protecting.Store(true)
	}
}

// large records that the request is not small after all.
func (f *flight) large() {
	f.small.Store(false)
	f.unguard(0)
}

// end records the latency of a small request that has succeeded. Errors have many causes that no
// neighbor is responsible for.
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
	if succeeded && !f.crowded {
		// Concurrent requests may lose an update, which does no harm to an estimate.
		took, usual := int64(now-f.began), fastest.Load()
		fastest.Store(min(took, usual+(took-usual)/fastestDecay))
		if took > 2*usual+int64(slowMargin) {
			t.slowUntil.Store(int64(now + protectFor))
		}
	}
	t.lastEnd.Store(int64(now))
	if f.frequent {
		now += maxGap
	}
	f.unguard(now)
}

func (f *flight) unguard(bridgedUntil time.Duration) {
	if t := f.tenant; f.guarded.Load() && f.guarded.Swap(false) {
		t.host.mu.Lock()
		defer t.host.mu.Unlock()
		t.guarded--
		t.bridgedUntil = max(t.bridgedUntil, bridgedUntil)
	}
}

// protectedLocked reports whether any tenant is protected. If exactly one is, it returns that
// tenant, to which the wide limits still apply.
func (h *Host) protectedLocked(now time.Duration) (protected bool, only *Tenant) {
	h.protected = slices.DeleteFunc(h.protected, func(t *Tenant) bool { return t.guarded == 0 && t.bridgedUntil <= now })
	h.protecting.Store(len(h.protected) > 0)
	for _, t := range h.protected {
		switch {
		case t.queued > maxQueued || t.inFlight.Load() > h.queues[Concurrency].narrow:
		case protected:
			return true, nil
		default:
			protected, only = true, t
		}
	}
	return protected, only
}
