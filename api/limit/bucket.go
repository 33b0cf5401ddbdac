package limit

import "time"

const (
	// burst sets the capacity of a token bucket: it holds the tokens that accrue in this time.
	burst = 250 * time.Millisecond
	// minWait is the shortest sleep of a queued request, so that requests for few tokens do not
	// wake up too often.
	minWait = time.Millisecond
	// maxWait is the longest sleep of a queued request, so that the request soon notices a change
	// of the rate.
	maxWait = 100 * time.Millisecond
)

// bucket is a token bucket whose balance can be negative. As long as one token is left, a request
// may take more tokens than the bucket has.
type bucket struct {
	// rate is in tokens per second.
	rate, balance float64
	at            time.Time
}

func newBucket(rate float64, now time.Time) bucket {
	b := bucket{rate: rate, at: now}
	b.balance = b.capacity()
	return b
}

// capacity returns the maximum balance.
func (b *bucket) capacity() float64 { return max(1, b.rate*burst.Seconds()) }

// refill adds the tokens that have accrued until now.
func (b *bucket) refill(now time.Time) {
	if past := now.Sub(b.at); past > 0 {
		b.balance = min(b.balance+past.Seconds()*b.rate, b.capacity())
		b.at = now
	}
}

// setRate changes the rate from now on.
func (b *bucket) setRate(rate float64, now time.Time) {
	b.refill(now)
	b.rate = rate
}

// take removes amount tokens and returns 0 if the bucket has at least one token. Otherwise it
// returns how long to wait before trying again.
func (b *bucket) take(amount float64, now time.Time) (again time.Duration) {
	b.refill(now)
	if b.balance >= 1 {
		b.balance -= amount
		return 0
	}
	missing := (1 - b.balance) / b.rate // infinite without a rate
	if missing > maxWait.Seconds() {
		return maxWait
	}
	return max(minWait, time.Duration(missing*float64(time.Second)))
}
