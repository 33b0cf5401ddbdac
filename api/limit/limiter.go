package limit

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/notify"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Every is how often a member measures its clients' demand while any limit is in use.
const Every = 250 * time.Millisecond

// Patience is how long a request waits before it is rejected.
const Patience = time.Second

// measures is how many numbers a limit has: one for each kvdpb.LimitUse_Measure.
const measures = 3

// Amount has a quantity for each measure.
type Amount [measures]float64

// allowed returns the rates of a limit, with 0 for a measure that it does not limit.
func allowed(l *kvdpb.Limit) Amount {
	return Amount{float64(l.Requests), float64(l.Writes), float64(l.Bytes)}
}

// Limiter enforces this member's share of each rate limit on its clients.
type Limiter struct {
	// table is nil while there are no limits.
	table atomic.Pointer[table]
	// places counts the queue places that are in use.
	places atomic.Int64
	// busy is set by the first request after an idle period, which signals begun.
	busy  atomic.Bool
	begun chan struct{}

	mu struct {
		sync.Mutex
		// limits are sorted by name.
		limits []*limit
		last   time.Time
	}
}

// limit is the state of one limit.
type limit struct {
	spec *kvdpb.Limit
	// A lane is nil if its measure is not limited.
	lanes [measures]*lane
	// told is set once a demand was reported to the sequencer.
	told bool
}

// New makes a limiter without limits.
func New() *Limiter { return &Limiter{begun: make(chan struct{}, 1)} }

// Set replaces the limits of a cluster with the given number of members. A limit with an unchanged
// name keeps its counters and its debt.
func (l *Limiter) Set(limits []*kvdpb.Limit, members int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, next := time.Now(), make([]*limit, len(limits))
	for i, spec := range limits {
		next[i] = &limit{spec: spec}
		old := l.find(spec.Name)
		if old != nil {
			next[i].told = old.told
		}
		for m, number := range allowed(spec) {
			switch {
			case number == 0:
			case old != nil && old.lanes[m] != nil:
				next[i].lanes[m] = old.lanes[m]
				next[i].lanes[m].allow(number, now)
			default:
				next[i].lanes[m] = newLane(number, number/float64(max(members, 1)), now)
			}
		}
	}
	slices.SortFunc(next, func(a, b *limit) int { return cmp.Compare(a.spec.Name, b.spec.Name) })
	l.mu.limits = next
	if len(next) == 0 {
		l.table.Store(nil)
		return
	}
	l.table.Store(newTable(next))
}

// find returns the limit with a name, or nil. The caller holds mu.
func (l *Limiter) find(name string) *limit {
	i, found := slices.BinarySearchFunc(l.mu.limits, name, func(one *limit, name string) int { return cmp.Compare(one.spec.Name, name) })
	if !found {
		return nil
	}
	return l.mu.limits[i]
}

// None reports whether there are no limits.
func (l *Limiter) None() bool { return l == nil || l.table.Load() == nil }

// Enter admits a request and charges its bill. It waits for up to timeout, and then returns an
// *Exceeded, unless ctx is canceled first. size is the memory that the request holds.
func (l *Limiter) Enter(ctx context.Context, b Bill, size int, timeout time.Duration) error {
	_, err := l.Admit(ctx, b, size, timeout)
	return err
}

// Admit is Enter, and also returns when the request began to wait, or zero if it did not.
func (l *Limiter) Admit(ctx context.Context, b Bill, size int, timeout time.Duration) (queued time.Time, err error) {
	if len(b) == 0 {
		return queued, nil
	}
	if !l.busy.Load() && !l.busy.Swap(true) {
		notify.Wake(l.begun)
	}
	now, taken := time.Now(), 0
	until := now.Add(timeout)
	for at, amount := range b.lanes() {
		if at.places.Load() > 0 || at.take(amount, now) > 0 {
			queued = until.Add(-timeout)
			waits, end := context.WithDeadlineCause(ctx, until, errTimeout)
			served := at.wait(waits, amount, int64(1+size/placeBytes), &l.places)
			end()
			if !served {
				b.refund(taken)
				if err := ctx.Err(); err != nil {
					return queued, err
				}
				return queued, b.exceeded(at)
			}
			now = time.Now()
		}
		taken++
	}
	return queued, nil
}

// Begun receives when a limit is used after an idle period.
func (l *Limiter) Begun() <-chan struct{} { return l.begun }

// Measure returns this member's demand. Call it at every interval Every after Begun, until it
// reports that all limits are idle.
func (l *Limiter) Measure(now time.Time) (needs []*kvdpb.LimitAmount, rests bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	// The next request signals begun again.
	l.busy.Store(false)
	past := min(max(now.Sub(l.mu.last), Every/2), 4*Every)
	l.mu.last, rests = now, true
	for _, one := range l.mu.limits {
		var need Amount
		for m, at := range one.lanes {
			if at != nil {
				var still bool
				need[m], still = at.measure(now, past)
				rests = rests && still
			}
		}
		if one.told || need != (Amount{}) {
			needs = append(needs, need.Message(one.spec.Name))
		}
		// A demand of zero is reported once.
		one.told = need != (Amount{})
	}
	return needs, rests
}

// SetShares applies the shares that the sequencer has assigned to this member.
func (l *Limiter) SetShares(shares []*kvdpb.LimitAmount) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	for _, s := range shares {
		if one := l.find(s.Name); one != nil {
			for m, share := range AmountOf(s) {
				if at := one.lanes[m]; at != nil {
					at.setShare(share, now)
				}
			}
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
		for m, at := range one.lanes {
			if at != nil {
				states[i].Uses = append(states[i].Uses, at.use(kvdpb.LimitUse_Measure(m)))
			}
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
