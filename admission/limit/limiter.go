package limit

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Every is how often a member measures its clients' demand while any limit is in use.
const Every = 250 * time.Millisecond

// QueueTimeout is how long a request may be queued for a rate limit before it is rejected.
const QueueTimeout = time.Second

// measures is the number of rates in a limit: requests, writes and bytes (see
// kvdpb.LimitUse_Measure).
const measures = 3

// Amount holds a number of requests, writes and bytes, indexed by kvdpb.LimitUse_Measure.
type Amount [measures]float64

// allowed returns the requests, writes and bytes per second that a limit allows. 0 means unlimited.
func allowed(l *kvdpb.Limit) Amount {
	return Amount{float64(l.Requests), float64(l.Writes), float64(l.Bytes)}
}

// Limiter enforces this member's share of each rate limit on its clients.
type Limiter struct {
	// table finds the limits that apply to a request. It is nil while there are no limits.
	table atomic.Pointer[table]
	// places is the total size of the requests that are queued for any rate limit, in queue slots.
	// It may not exceed maxPlaces.
	places atomic.Int64
	// begun is signaled by every request that uses a limit, which tells the caller of Measure to
	// resume measuring demand. While a signal is pending, a further one takes no lock.
	begun chan struct{}

	mu struct {
		sync.Mutex
		// limits are sorted by name.
		limits []*limit
		last   time.Time
	}
}

// limit is the state of one rate limit on this member.
type limit struct {
	spec *kvdpb.Limit
	// lanes has one token bucket for each limited rate, in the order requests, writes, bytes.
	lanes []*lane
	// outer is the same user's limit with the longest prefix that encloses this limit's prefix, or
	// nil.
	outer *limit
	// told is true if the last demand that was reported to the sequencer was not zero.
	told bool
}

// New makes a limiter without limits.
func New() *Limiter { return &Limiter{begun: make(chan struct{}, 1)} }

// Set replaces all rate limits. members is the size of the cluster, which determines this member's
// initial share of a new limit. A limit whose name is unchanged keeps its counters and its token
// balance.
func (l *Limiter) Set(limits []*kvdpb.Limit, members int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, next := time.Now(), make([]*limit, len(limits))
	for i, spec := range limits {
		old := l.find(spec.Name)
		next[i] = &limit{spec: spec, told: old.told}
		for m, number := range allowed(spec) {
			unit := kvdpb.LimitUse_Measure(m)
			switch kept := slices.IndexFunc(old.lanes, func(n *lane) bool { return n.unit == unit }); {
			case number == 0:
			case kept >= 0:
				old.lanes[kept].allow(number, now)
				next[i].lanes = append(next[i].lanes, old.lanes[kept])
			default:
				next[i].lanes = append(next[i].lanes, newLane(unit, number, number/float64(max(members, 1)), now))
			}
		}
	}
	slices.SortFunc(next, func(a, b *limit) int { return cmp.Compare(a.spec.Name, b.spec.Name) })
	l.mu.limits = next
	l.table.Store(newTable(next))
}

// find returns the limit with a name, or a limit without lanes if there is none. The caller holds
// mu.
func (l *Limiter) find(name string) *limit {
	i, found := slices.BinarySearchFunc(l.mu.limits, name, func(one *limit, name string) int { return cmp.Compare(one.spec.Name, name) })
	if !found {
		return &limit{}
	}
	return l.mu.limits[i]
}

// None reports whether there are no limits.
func (l *Limiter) None() bool { return l == nil || l.table.Load() == nil }

// Admit waits until the rate limits admit a request, and counts its cost b against them. It returns
// an *Exceeded error after timeout, or the context's error if ctx is canceled first. size is the
// memory in bytes that the request occupies while it is queued. queued is when the request was
// queued, or the zero time if the request did not wait.
func (l *Limiter) Admit(ctx context.Context, b Bill, size int, timeout time.Duration) (queued time.Time, err error) {
	if len(b) == 0 {
		return queued, nil
	}
	syncutil.Wake(l.begun)
	now := time.Now()
	began := now
	for i, one := range b {
		if !one.applies() || (one.lane.places.Load() == 0 && one.lane.take(one.amount, now) == 0) {
			continue
		}
		queued = began
		waits, end := context.WithDeadlineCause(ctx, began.Add(timeout), errTimeout)
		served := one.lane.wait(waits, one.amount, int64(1+size/placeBytes), &l.places)
		end()
		if !served {
			for _, taken := range b[:i] {
				taken.lane.refund(taken.amount)
			}
			return queued, cmp.Or[error](ctx.Err(), &Exceeded{one.spec, one.lane.unit})
		}
		now = time.Now()
	}
	return queued, nil
}

// Begun returns a channel that is signaled when a request uses a rate limit after an idle period.
func (l *Limiter) Begun() <-chan struct{} { return l.begun }

// Measure returns this member's demand for each rate limit. Its second result is true if all limits
// are idle. Once the channel from Begun is signaled, call Measure at the interval [Every] until all
// limits are idle.
func (l *Limiter) Measure(now time.Time) (needs []*kvdpb.LimitAmount, rests bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	past := min(max(now.Sub(l.mu.last), Every/2), 4*Every)
	l.mu.last, rests = now, true
	for _, one := range l.mu.limits {
		var need Amount
		for _, at := range one.lanes {
			var still bool
			need[at.unit], still = at.measure(now, past)
			rests = rests && still
		}
		if one.told || need != (Amount{}) {
			needs = append(needs, need.Message(one.spec.Name))
		}
		// Remember whether the reported demand was nonzero. A demand that drops to zero is then
		// reported once, and the limit is left out of later reports.
		one.told = need != (Amount{})
	}
	return needs, rests
}

// SetShares applies this member's share of each rate limit, as assigned by the sequencer.
func (l *Limiter) SetShares(shares []*kvdpb.LimitAmount) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	for _, s := range shares {
		for _, at := range l.find(s.Name).lanes {
			at.setShare(AmountOf(s)[at.unit], now)
		}
	}
}

// States returns all limits with their counters, sorted by name.
func (l *Limiter) States() []*kvdpb.LimitState {
	l.mu.Lock()
	defer l.mu.Unlock()
	states := make([]*kvdpb.LimitState, len(l.mu.limits))
	for i, one := range l.mu.limits {
		states[i] = &kvdpb.LimitState{Limit: one.spec}
		for _, at := range one.lanes {
			states[i].Uses = append(states[i].Uses, at.use())
		}
	}
	return states
}

// AmountOf converts a protobuf message to an Amount.
func AmountOf(m *kvdpb.LimitAmount) Amount {
	return Amount{m.GetRequests(), m.GetWrites(), m.GetBytes()}
}

// Message converts the amount to a protobuf message for the named limit.
func (a Amount) Message(name string) *kvdpb.LimitAmount {
	return &kvdpb.LimitAmount{Name: name, Requests: a[kvdpb.LimitUse_REQUESTS], Writes: a[kvdpb.LimitUse_WRITES], Bytes: a[kvdpb.LimitUse_BYTES]}
}

// table finds the limits that apply to a request. It maps each user name to that user's limits,
// sorted by key prefix. The limits for all users have the empty name. A table is immutable.
//
// The prefixes that match a key are all prefixes of each other. So a lookup finds the longest
// match, and then follows the links in the field limit.outer to the shorter ones.
type table map[string][]*limit

// newTable returns a table of the limits, and sets their field outer. It returns nil if there are
// no limits.
func newTable(limits []*limit) *table {
	if len(limits) == 0 {
		return nil
	}
	t, byPrefix := table{}, func(a, b *limit) int { return bytes.Compare(a.spec.Prefix, b.spec.Prefix) }
	for _, l := range slices.SortedFunc(slices.Values(limits), byPrefix) {
		l.outer = t.longest(l.spec.User, l.spec.Prefix)
		t[l.spec.User] = append(t[l.spec.User], l)
	}
	return &t
}

// longest returns the user's limit with the longest prefix that matches the key, or nil. t may be
// nil.
func (t *table) longest(user string, key []byte) (l *limit) {
	if t == nil {
		return nil
	}
	// Find the last prefix that sorts at or before the key. The longest match is either that prefix
	// or one that encloses it.
	limits := (*t)[user]
	if i := sort.Search(len(limits), func(i int) bool { return bytes.Compare(limits[i].spec.Prefix, key) > 0 }); i > 0 {
		l = limits[i-1]
	}
	for l != nil && !bytes.HasPrefix(key, l.spec.Prefix) {
		l = l.outer
	}
	return l
}
