package admission

import (
	"maps"
	"time"
)

const (
	// throttledShare is the part of its normal write throughput that a throttled tenant gets.
	throttledShare = 0.55
	// The normal throughput is measured over at least minSample, and older data fades out after
	// maxSample. A period of minSample without progress is a stall, and is not measured.
	minSample, maxSample = 500 * time.Millisecond, 8 * time.Second
	// The measurement can be outdated. So pauses never make writes more than maxSlowdown times as
	// slow as the narrow limit would at their current latency, and never exceed maxPause.
	maxSlowdown = 4
	maxPause    = 200 * time.Millisecond
	// While a throttled tenant has large writes waiting, its JSON reads are paced too. They would
	// otherwise use the CPU time that the writes give up. A read and the pause after it take at
	// most maxJSONSlowdown times as long as the read, and the pause never exceeds maxJSONPause.
	// The factor is high because a range does about half of its work after its turn has ended.
	maxJSONSlowdown, maxJSONPause = 12, time.Second
)

// writePace spaces out the large writes of a throttled tenant. A concurrency limit is not enough
// for them, because replication and flushes keep using the CPUs and the disk after a write has
// returned. The pace is relative to the throughput that the tenant has reached without throttling,
// so it suits any hardware. Until that throughput is known, there are no pauses.
//
// The throughput is scaled to that of a tenant that writes alone. Busy writers then share the pace,
// however many there were during the measurement.
type writePace struct {
	// In the time spent, the tenant has written the given bytes and made jsonReads JSON reads. last
	// is the time of the last update.
	bytes, jsonReads int64
	spent, last      time.Duration
	// latency is how long the most recent write held its turn.
	latency time.Duration
	// next and nextJSON are the earliest times for the tenant's next write and JSON read while it
	// is throttled.
	next, nextJSON time.Duration
	// lag is how many bytes less than the leading tenant this one has written as a busy writer.
	lag int64
	// Until leadsUntil, the tenant yields to a lagging writer. Until ignoredUntil, no other tenant
	// yields to this one.
	leadsUntil, ignoredUntil time.Duration
}

// writersLocked returns how many tenants share the write throughput.
func (h *Host) writersLocked() int { return max(len(h.writers), 1) }

// measureLocked must be called before the tenant's large writes in flight change. finished is the
// size of the write that ends now, if any, and jsonReads is 1 if a JSON read ends. Only periods
// of heavy, unthrottled writing count.
func (t *Tenant) measureLocked(now time.Duration, finished, jsonReads int64) {
	p, h := &t.pace, t.host
	if t.cost[LargeWrite] >= h.queues[LargeWrite].narrow && !h.protecting.Load() && now-p.last < minSample {
		p.bytes, p.jsonReads = p.bytes+finished, p.jsonReads+jsonReads
		p.spent += (now - p.last) / time.Duration(h.writersLocked())
	}
	if p.last = now; p.spent > maxSample {
		p.bytes, p.jsonReads, p.spent = p.bytes/2, p.jsonReads/2, p.spent/2
	}
}

// admitWriteLocked records a large write that is about to be admitted.
//
// With equal bytes in flight, the busy writer with the lower latency would always write more. So
// the leading tenant gets the narrow limit while another one lags by more than the wide limit. If
// the lag keeps growing, yielding does not help that tenant, and it is ignored for a while.
func (t *Tenant) admitWriteLocked(now time.Duration, size int64, throttled bool) {
	p, h, q := &t.pace, t.host, &t.host.queues[LargeWrite]
	t.measureLocked(now, 0, 0)
	if backlog := t.cost[LargeWrite] + size*int64(t.waiting[LargeWrite].Len()); backlog >= q.wide/2 {
		h.writers[t] = now + minSample
	}
	maps.DeleteFunc(h.writers, func(_ *Tenant, until time.Duration) bool { return until <= now })
	lead, busy := max(size-p.lag, 0), h.writers[t] != 0
	p.lag, p.leadsUntil = max(p.lag-size, 0), 0
	for w, busyUntil := range h.writers {
		if w != t && busy && now >= w.pace.ignoredUntil {
			if w.pace.lag += lead; w.pace.lag > 3*q.wide {
				w.pace.lag, w.pace.ignoredUntil = 0, now+maxSample
			} else if w.pace.lag > p.lag+q.wide {
				p.leadsUntil = max(p.leadsUntil, busyUntil)
			}
		}
	}
	if throttled {
		p.delay(now, size*int64(h.writersLocked()), q.narrow)
	}
}

// delay schedules the write that follows a throttled write of the given size. narrow is the limit
// on the bytes in flight.
func (p *writePace) delay(now time.Duration, size, narrow int64) {
	if p.spent >= minSample && p.bytes > 0 {
		pause := time.Duration(float64(p.spent) * float64(size) / float64(p.bytes) / throttledShare)
		pause = min(pause, maxSlowdown*p.latency*time.Duration(size)/time.Duration(max(size, narrow)), maxPause)
		p.next = max(p.next, now-pollInterval) + pause // a late poll does not delay later writes
	}
}

// pausedLocked reports whether the pace delays a throttled tenant's next turn at stage s. JSON
// reads are paced only while large writes are waiting.
func (t *Tenant) pausedLocked(s Stage, now time.Duration) bool {
	p := &t.pace
	return (s == LargeWrite && now < p.next) || (s == JSONRead && now < p.nextJSON && t.waiting[LargeWrite].Len() > 0)
}

// delayJSON schedules the JSON read that follows a throttled one, which ran from began until now.
// A read that began late shortens the pause, because discarded attempts may have run before it.
func (p *writePace) delayJSON(began, now time.Duration, writers int) {
	if p.spent >= minSample && p.jsonReads > 0 {
		pause := time.Duration(float64(p.spent) * float64(writers) / float64(p.jsonReads) / throttledShare)
		p.nextJSON = min(max(p.nextJSON, began-pause/2)+pause, began+maxJSONSlowdown*(now-began), now+maxJSONPause)
	}
}
