package limit

import "time"

const (
	// burst is how long unused tokens accumulate.
	burst = 250 * time.Millisecond
	// minWait keeps waiters for small amounts from waking up too often.
	minWait = time.Millisecond
	// maxWait is how long a waiter may take to notice a change of the rate.
	maxWait = 100 * time.Millisecond
)

// bucket is a token bucket. Its balance can be negative: a request that finds any tokens may take
// more than there are.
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

// take takes an amount if the bucket is not empty. Otherwise it returns when to try again.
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
