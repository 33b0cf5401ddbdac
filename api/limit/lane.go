package limit

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxPlaces limits the requests that are queued for rate limits on a member, and maxLanePlaces
	// those that are queued for one token bucket. Both are measured in queue slots. A request takes
	// one slot, plus one for every placeBytes of its size.
	maxPlaces     = 8192
	maxLanePlaces = 1024
	placeBytes    = 16 << 10
)

// lane enforces one rate of a limit (requests, writes or bytes) on this member. It is a token
// bucket with a FIFO queue.
type lane struct {
	unit kvdpb.LimitUse_Measure
	// turn is a semaphore that forms the FIFO queue. The request at the head of the queue holds it.
	// The other requests block on the channel, and Go wakes them in order of arrival.
	turn   chan struct{}
	places atomic.Int64

	mu sync.Mutex
	// allowed is the rate for the whole cluster. The bucket's rate is this member's share.
	allowed float64
	bucket  bucket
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
	return &lane{unit: unit, turn: make(chan struct{}, 1), allowed: allowed, bucket: newBucket(share, now)}
}

// allow changes the cluster-wide rate. This member's share of it is scaled proportionally until the
// sequencer assigns a new share.
func (n *lane) allow(allowed float64, now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if allowed != n.allowed {
		n.bucket.setRate(n.bucket.rate*allowed/n.allowed, now)
		n.allowed = allowed
	}
}

func (n *lane) setShare(share float64, now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.bucket.setRate(share, now)
}

// take removes amount tokens and returns 0, or returns how long to wait before trying again.
func (n *lane) take(amount float64, now time.Time) (again time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if again = n.bucket.take(amount, now); again == 0 {
		n.count(amount)
	}
	return again
}

// count adds tokens that were taken to the usage counter. The caller must hold mu.
func (n *lane) count(amount float64) {
	again := min(amount, n.returned)
	n.returned -= again
	n.used += uint64(amount - again)
}

// owe removes tokens for usage that has already happened. It never waits, and may make the balance
// negative.
func (n *lane) owe(amount float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.bucket.balance -= amount
	n.count(amount)
}

// refund puts back tokens that were taken but not used.
func (n *lane) refund(amount float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.bucket.balance += amount
	n.returned += amount
}

// errTimeout is the context cause when a request has been queued for too long.
var errTimeout = errors.New("waited for long enough")

// wait queues a request until the given amount of tokens is available, and then takes the tokens.
// It returns false if ctx is canceled or the queue is full. places is the number of queue slots
// that the request occupies, and everywhere counts the slots in use on the whole member.
func (n *lane) wait(ctx context.Context, amount float64, places int64, everywhere *atomic.Int64) (served bool) {
	here, all := n.places.Add(places), everywhere.Add(places)
	n.join(amount)
	defer func() {
		n.places.Add(-places)
		everywhere.Add(-places)
		n.leave(amount, served, !served && (ctx.Err() == nil || errors.Is(context.Cause(ctx), errTimeout)))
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
	for {
		again := n.take(amount, time.Now())
		if again == 0 {
			return true
		}
		timer := time.NewTimer(again)
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return false
		}
	}
}

func (n *lane) join(amount float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.queued += amount
}

func (n *lane) leave(amount float64, served, refused bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.queued -= amount
	if served {
		n.waited++
	}
	if refused {
		n.refused++
	}
}
