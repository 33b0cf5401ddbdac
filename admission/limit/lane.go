package limit

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxPlaces limits the requests that are queued for rate limits on a member, and maxLanePlaces
	// those that are queued for one token bucket. Both are measured in queue slots. A request takes
	// one slot, plus one for every placeBytes of its size.
	maxPlaces     = 8192
	maxLanePlaces = 1024
	placeBytes    = 16 << 10

	// burst sets the capacity of a token bucket: it holds the tokens that accrue in this time.
	burst = 250 * time.Millisecond
	// minWait is the shortest sleep of a queued request, so that requests for few tokens do not
	// wake up too often.
	minWait = time.Millisecond
	// maxWait is the longest sleep of a queued request, so that the request soon notices a change
	// of the rate.
	maxWait = 100 * time.Millisecond
)

// lane enforces one rate of a limit (requests, writes or bytes) on this member. It is a token
// bucket with a FIFO queue. As long as one token is left, a request may take more tokens than the
// bucket has, so the balance can be negative.
type lane struct {
	unit kvdpb.LimitUse_Measure
	// turn is a semaphore that forms the FIFO queue. The request at the head of the queue holds it.
	// The other requests block on the channel, and Go wakes them in order of arrival.
	turn   chan struct{}
	places atomic.Int64

	mu sync.Mutex
	// allowed is the rate for the whole cluster, and share is this member's part of it. Both are in
	// tokens per second.
	allowed, share float64
	// balance is the number of tokens in the bucket at the time refilled.
	balance  float64
	refilled time.Time
	// queued is the total number of tokens that the waiting requests need.
	queued                float64
	used, waited, refused uint64
	// returned is the number of refunded tokens that have not been taken again yet. A refund does
	// not decrease the usage counter n.used. Instead, the next tokens taken, up to this number, are
	// not added to that counter.
	returned    float64
	measurement measurement
}

// newLane returns the token bucket and queue for one rate of a limit. The parameter allowed is the
// rate for the whole cluster. The parameter share is the part of it that this member may use, until
// the sequencer assigns a new share.
func newLane(unit kvdpb.LimitUse_Measure, allowed, share float64, now time.Time) *lane {
	n := &lane{unit: unit, turn: make(chan struct{}, 1), allowed: allowed, share: share, refilled: now}
	n.balance = n.capacity()
	return n
}

// capacity returns the maximum balance. The caller must hold mu.
func (n *lane) capacity() float64 { return max(1, n.share*burst.Seconds()) }

// refill adds the tokens that have accrued until now. The caller must hold mu.
func (n *lane) refill(now time.Time) {
	if past := now.Sub(n.refilled); past > 0 {
		n.balance = min(n.balance+past.Seconds()*n.share, n.capacity())
		n.refilled = now
	}
}

// allow changes the cluster-wide rate. This member's share of it is scaled proportionally until the
// sequencer assigns a new share.
func (n *lane) allow(allowed float64, now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.refill(now)
	n.allowed, n.share = allowed, n.share*(allowed/n.allowed)
}

func (n *lane) setShare(share float64, now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.refill(now)
	n.share = share
}

// take removes amount tokens and returns 0 if the bucket has at least one token. Otherwise it
// returns how long to wait before trying again.
func (n *lane) take(amount float64, now time.Time) (again time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.refill(now)
	if n.balance >= 1 {
		n.spend(amount)
		return 0
	}
	missing := (1 - n.balance) / n.share // infinite without a share
	return max(minWait, time.Duration(min(missing, maxWait.Seconds())*float64(time.Second)))
}

// spend removes tokens, and adds them to the usage counter. The caller must hold mu.
func (n *lane) spend(amount float64) {
	again := min(amount, n.returned)
	n.balance -= amount
	n.returned -= again
	n.used += uint64(amount - again)
}

// owe removes tokens for usage that has already happened. It never waits, and may make the balance
// negative.
func (n *lane) owe(amount float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.spend(amount)
}

// refund puts back tokens that were taken but not used.
func (n *lane) refund(amount float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.balance += amount
	n.returned += amount
}

// errTimeout is the context cause when a request has been queued for too long.
var errTimeout = errors.New("waited for long enough")

// wait queues a request until the given amount of tokens is available, and then takes the tokens.
// It returns false if ctx is canceled or the queue is full. places is the number of queue slots
// that the request occupies, and everywhere counts the slots in use on the whole member.
func (n *lane) wait(ctx context.Context, amount float64, places int64, everywhere *atomic.Int64) (served bool) {
	here, all := n.places.Add(places), everywhere.Add(places)
	n.mu.Lock()
	n.queued += amount
	n.mu.Unlock()
	defer func() {
		n.places.Add(-places)
		everywhere.Add(-places)
		n.mu.Lock()
		defer n.mu.Unlock()
		n.queued -= amount
		if served {
			n.waited++
		} else if ctx.Err() == nil || errors.Is(context.Cause(ctx), errTimeout) { // not canceled by the client
			n.refused++
		}
	}()
	if here > maxLanePlaces || all > maxPlaces {
		return false
	}
	select {
	case n.turn <- struct{}{}:
		defer func() { <-n.turn }()
	case <-ctx.Done():
		return false
	}
	for again := n.take(amount, time.Now()); again > 0; again = n.take(amount, time.Now()) {
		if !timeutil.Sleep(ctx, again) {
			return false
		}
	}
	return true
}

const (
	// headroom and growth determine the rate that a member asks the sequencer for. Normally, it
	// asks for its measured usage times headroom, so that small fluctuations cause no waiting. If
	// clients had to wait, their real demand is unknown, so the member asks for its usage times
	// growth until they no longer wait.
	headroom = 1.1
	growth   = 4
	// smooth is the weight of the newest measurement in the moving averages of the reported rates.
	smooth = 0.25
	// negligible is the fraction of a limit below which a rate counts as zero.
	negligible = 0.001
)

// measurement holds the most recently measured usage of one token bucket (lane) of a rate limit.
type measurement struct {
	// used and refused are the values of the lane's counters when the measurement was taken: the
	// total tokens used, and the total requests rejected.
	used, refused uint64
	// usedRate and refusedRate are moving averages per second. need is the demand per second that
	// was reported to the sequencer.
	usedRate, refusedRate, need float64
}

// measure returns how many tokens per second this member's clients need from this bucket. The
// parameter past is the time since the previous measurement. The result rests is true if the bucket
// has been unused for so long that measuring can pause until the next request.
func (n *lane) measure(now time.Time, past time.Duration) (need float64, rests bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.refill(now)
	p := &n.measurement
	used, refused := float64(n.used-p.used)/past.Seconds(), float64(n.refused-p.refused)/past.Seconds()
	p.used, p.refused = n.used, n.refused
	need = headroom * used
	if n.queued > 0 || refused > 0 {
		need = growth*used + n.queued
	}
	need += max(0, -n.balance)
	// Let the demand that is reported to the sequencer fall by at most half per measurement.
	// Otherwise a briefly idle member would lose its whole share of the cluster-wide rate limit.
	p.need = roundToZero(min(max(need, p.need/2), n.allowed), need, n.allowed)
	p.usedRate = roundToZero(p.usedRate+smooth*(used-p.usedRate), used, n.allowed)
	p.refusedRate = roundToZero(p.refusedRate+smooth*(refused-p.refusedRate), refused, n.allowed)
	return p.need, p.need == 0 && p.usedRate == 0 && p.refusedRate == 0
}

// roundToZero returns 0 if a moving average (rate) has become negligible compared with the allowed
// rate, and the last measurement was zero. Otherwise it returns the average unchanged.
func roundToZero(rate, last, allowed float64) float64 {
	if last == 0 && rate < negligible*allowed {
		return 0
	}
	return rate
}

func (n *lane) use() *kvdpb.LimitUse {
	n.mu.Lock()
	defer n.mu.Unlock()
	return &kvdpb.LimitUse{
		Measure: n.unit, Used: n.used, Waited: n.waited, Refused: n.refused,
		UsedPerSecond: n.measurement.usedRate, RefusedPerSecond: n.measurement.refusedRate,
	}
}
