package admission

import (
	"maps"
	"time"
)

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
