package bulk

import (
	"math"
	"sync/atomic"
	"time"
)

const (
	// Latencies are counted in buckets that begin at shortest and double every perDoubling buckets.
	// Delays below shortest are not worth slowing anything down for.
	shortest    = 500 * time.Microsecond
	perDoubling = 4
	buckets     = 12 * perDoubling
	// A request is slow if it lies more than margin buckets above the usual p99, which is about 1.5
	// times that latency. One in slowShare requests may be slow, so the p99 does not double.
	margin    = 2
	slowShare = 200
	// The usual p99 is taken from between minSamples and maxSamples recent requests.
	minSamples = 100
	maxSamples = 1 << 13
)

// latencies compares small requests of one kind during bulk work with those at other times.
type latencies struct {
	usual, during [buckets]atomic.Int64
	// credit grows with each request during bulk work, and shrinks by slowShare with each slow one.
	// Only delayed uses it.
	credit int64
}

func (l *latencies) observe(took time.Duration, duringBulk bool) {
	bucket := 0
	if took > shortest {
		bucket = min(int(perDoubling*math.Log2(float64(took)/float64(shortest))), buckets-1)
	}
	if duringBulk {
		l.during[bucket].Add(1)
	} else {
		l.usual[bucket].Add(1)
	}
}

// delayed reports whether too many of the requests since the last call were slow.
func (l *latencies) delayed() bool {
	slowAbove := l.usualP99() + margin
	for i := range l.during {
		n := l.during[i].Swap(0)
		if l.credit += n; i > slowAbove {
			l.credit -= n * slowShare
		}
	}
	delayed := l.credit < 0
	l.credit = min(max(l.credit, 0), slowShare)
	return delayed
}

// usualP99 returns the bucket of the usual p99, or the last bucket if it is not known yet. It also
// ages the counts.
func (l *latencies) usualP99() int {
	var total int64
	for i := range l.usual {
		total += l.usual[i].Load()
	}
	if total < minSamples {
		return buckets - 1
	}
	p99, above := 0, total
	for i := range l.usual {
		n := l.usual[i].Load()
		if above*100 > total {
			p99, above = i, above-n
		}
		if total > maxSamples {
			l.usual[i].Add(n/2 - n)
		}
	}
	return p99
}
