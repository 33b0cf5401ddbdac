package admission

import (
	"math"
	"slices"
	"time"
)

// Throttling works like TCP's congestion control. Each time a neighbor is delayed while the host is
// short of a resource, the other tenants' work in flight is halved. The limits then grow back by
// themselves. The rule needs no knowledge of the hardware or of the links' latency.
//
// In `make tenants-1000 ARGS='-heavy -members 1'` on two cores, throttling lowers a quiet tenant's
// p99 from 51 ms to 19 ms next to scans, and from 63 ms to 43 ms next to JSON requests.

const (
	// maxCuts is how often a queue's normal limit can be halved.
	maxCuts = 4
	// A limit that was cut doubles in each recovery period. Throttling ends after maxCuts periods.
	recovery = 250 * time.Millisecond
	// maxHold bounds the time between a cut and the start of the recovery.
	maxHold = time.Second
	// maxRest bounds the pause after one request.
	maxRest = 200 * time.Millisecond
)

// throttle is the state of a queue's lowered limit. All times come from Host.now.
type throttle struct {
	// The limit was cut to the value limit at cutAt. It grows from recoverAt, and ends at until.
	limit                   float64
	cutAt, recoverAt, until time.Duration
	// restUntil is the earliest time for the next turn.
	restUntil time.Duration
	// exempt is the delayed tenant, which keeps the normal limit. It is nil if there are several.
	exempt *Tenant
}

// Delayed throttles the other tenants if this host is short of a resource, because another host has
// called Announce. This host may run the tenant's sequencer or replicas, and cannot see the delay.
func (t *Tenant) Delayed() { t.throttleOthers(t.host.now()-announceInterval/2, 0) }

// throttleOthers reacts to a small request of t that began at the given time, and took too long by
// excess. The recovery begins that much later, because the next request may take as long.
func (t *Tenant) throttleOthers(began, excess time.Duration) {
	h := t.host
	if !h.short() {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	now := h.now()
	for s := Concurrency; s < stageCount; s++ {
		q := &h.queues[s]
		if q.floor == 0 || began < q.throttle.cutAt { // an older request says nothing about the last cut
			continue
		}
		used := float64(q.held - t.cost[s])
		if s == Concurrency {
			used = float64(h.crowded.Load())
		} else if slices.ContainsFunc(q.rotation, func(other *Tenant) bool { return other != t }) {
			used = float64(q.limit)
		}
		if used > 0 {
			q.cut(t, used, now, min(excess, maxHold))
		}
	}
	h.crowdedUntil.Store(int64(h.queues[Concurrency].throttle.until))
}

// cut lowers the limit to half of what is in use, in favor of the delayed tenant.
func (q *queue) cut(delayed *Tenant, used float64, now, hold time.Duration) {
	th := &q.throttle
	if now < th.until && th.exempt != delayed {
		delayed = nil
	}
	th.limit, th.exempt = max(min(used, q.limitAt(now))/2, q.floor), delayed
	th.cutAt, th.recoverAt, th.until = now, now+hold, now+hold+maxCuts*recovery
}

// limitAt returns the queue's limit for throttled tenants.
func (q *queue) limitAt(now time.Duration) float64 {
	th := &q.throttle
	if now >= th.until {
		return float64(q.limit)
	}
	return min(th.limit*math.Exp2(float64(max(now-th.recoverAt, 0))/float64(recovery)), float64(q.limit))
}

func (q *queue) limitFor(t *Tenant, now time.Duration) float64 {
	if t == q.throttle.exempt {
		return float64(q.limit)
	}
	return q.limitAt(now)
}

// restAfter delays the next turn if the one that ends now cost more than the lowered limit, so that
// the limit holds on average. On a small host, even one request at a time can use all CPUs, because
// flushes and the encoding of responses continue after a turn.
func (q *queue) restAfter(turn *Turn, now time.Duration) {
	if limit := q.limitFor(turn.tenant, now); limit < float64(min(turn.cost, q.limit)) {
		began := turn.expires - q.expiry
		period := time.Duration(float64(now-began) * float64(turn.cost) / limit)
		// A late poll does not delay later turns.
		q.throttle.restUntil = min(max(q.throttle.restUntil, began-pollInterval)+period, now+maxRest)
	}
}
