package admission

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const (
	// A small request counts as slow if its latency exceeds 2 × the tenant's lowest recent latency
	// + slowMargin. The margin is two time slices of Go's scheduler, which any busy host can cost.
	slowMargin = 20 * time.Millisecond
	// fastestDecay controls how quickly the estimate of a tenant's lowest latency can rise. An old
	// minimum fades out after roughly this many requests.
	fastestDecay = 256
	// announceInterval is the shortest time between two calls of Tenant.Announce.
	announceInterval = 100 * time.Millisecond
	// A request is frequent if it continues a series of about minSeries requests with pauses below
	// maxGap. Only frequent requests cause throttling. It would cost too much for occasional ones,
	// such as the read and write with which a nearly idle tenant renews a lock.
	maxGap    = 25 * time.Millisecond
	minSeries = 8
	// A tenant with more than maxQueued requests waiting for concurrency slots counts as busy
	// itself, so other tenants are not throttled in its favor.
	maxQueued = 2
)

// neighbor holds the per-tenant state that decides whether other tenants are throttled in this
// tenant's favor. All times in neighbor come from Host.now.
type neighbor struct {
	// inFlight counts the tenant's KV requests in progress, including those that wait for a
	// concurrency slot.
	inFlight atomic.Int64
	// fastest holds the tenant's lowest recent latency for each kind of small request. It estimates
	// the latency on an idle host, including the links, and is 0 at first.
	fastest struct{ write, linearizable, serializable atomic.Int64 }
	// lastActive is the time at which a small request of this tenant last began or ended.
	lastActive atomic.Int64
	// series grows by maxGap with each small request, and shrinks by the pause before it. So one
	// longer pause does not end a long series.
	series atomic.Int64
	// announceAt is the earliest time for the next call of Tenant.Announce.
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
	// fastest is the field of neighbor.fastest for this kind of request.
	fastest *atomic.Int64
	// frequent is set if the request continues a series (see minSeries).
	frequent bool
	// small is true until the request turns out to be large.
	small atomic.Bool
}

func (f *flight) begin(t *Tenant, m proto.Message, size int) {
	h := t.host
	f.tenant, f.began = t, h.now()
	if f.crowded = t.inFlight.Add(1) > h.uncrowded; f.crowded {
		h.crowded.Add(1)
	}
	f.small.Store(size < LargeMessage)
	f.timed = !f.crowded && !mayScan(m)
	f.frequent = size < LargeMessage && t.continueSeries(f.began)
	switch {
	case mayWrite(m):
		f.fastest = &t.fastest.write
	case serializable(m):
		f.fastest = &t.fastest.serializable
	default:
		f.fastest = &t.fastest.linearizable
	}
}

// continueSeries records that a small request begins, and reports whether the request is frequent.
// Concurrent requests may lose an update, which does no harm.
func (n *neighbor) continueSeries(now time.Duration) bool {
	const steady = minSeries * maxGap
	pause := now - time.Duration(n.lastActive.Swap(int64(now)))
	series := min(max(time.Duration(n.series.Load())+maxGap-pause, 0), 2*steady)
	n.series.Store(int64(series))
	return pause < maxGap && series >= steady
}

// large marks the request as large, so that its latency is ignored.
func (f *flight) large() { f.small.Store(false) }

// end marks the request as finished. It records the latency only if the request was small and
// succeeded, because a failure has many possible causes besides load from other tenants.
func (f *flight) end(succeeded bool) {
	t := f.tenant
	t.inFlight.Add(-1)
	if f.crowded {
		t.host.crowded.Add(-1)
	}
	if !f.small.Load() {
		return
	}
	now, fastest := t.host.now(), f.fastest
	t.lastActive.Store(int64(now))
	if !succeeded || !f.timed {
		return
	}
	// Concurrent requests may lose an update of the estimate, which does no harm.
	took := now - f.began
	usual := cmp.Or(time.Duration(fastest.Load()), took)
	fastest.Store(int64(min(took, usual+(took-usual)/fastestDecay)))
	if excess := took - 2*usual - slowMargin; excess > 0 && f.frequent {
		t.noteDelay(f.began, now, excess)
	}
}

// noteDelay reports a slow request to all hosts of the tenant, unless the tenant is busy itself.
func (t *Tenant) noteDelay(began, now, excess time.Duration) {
	t.host.mu.Lock()
	busy := t.queued > maxQueued || t.inFlight.Load() > t.host.uncrowded
	announce := !busy && t.Announce != nil && now >= t.announceAt
	if announce {
		t.announceAt = now + announceInterval
	}
	t.host.mu.Unlock()
	if announce {
		t.Announce()
	}
	if !busy {
		t.throttleOthers(began, excess)
	}
}

// serializable reports whether a request has only serializable reads, which need no quorum.
func serializable(m proto.Message) bool {
	switch r := m.(type) {
	case *pb.RangeRequest:
		return r.GetSerializable()
	case *pb.TxnRequest:
		return !anyOp(r, func(op *pb.RequestOp) bool { return !op.GetRequestRange().GetSerializable() })
	}
	return false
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
