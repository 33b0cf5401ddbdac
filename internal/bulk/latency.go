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
	// maxDebt bounds how many further requests it takes to make up for slow ones.
	maxDebt = 4 * slowShare
	// The usual p99 is taken from between minSamples and maxSamples recent requests.
	minSamples = 100
	maxSamples = 1 << 13
)

// latencies compares small requests of one kind during bulk work with those at other times.
type latencies struct {
	usual, during [buckets]atomic.Int64
	// requests counts both kinds since the last call of delayed.
	requests atomic.Int64
	// credit grows with each request, and shrinks by slowShare with each slow one during bulk work.
	// A debt also shrinks with each step, so that it ends without requests. Only Rate.Adjust uses
	// credit.
	credit int64
}

func (l *latencies) observe(took time.Duration, duringBulk bool) {
	bucket := 0
	if took > shortest {
		bucket = min(int(perDoubling*math.Log2(float64(took)/float64(shortest))), buckets-1)
	}
	l.requests.Add(1)
	if duringBulk {
		l.during[bucket].Add(1)
	} else {
		l.usual[bucket].Add(1)
	}
}

// delayed reports whether too many of the requests since the last call were slow.
func (l *latencies) delayed() bool {
	slowAbove, slow := l.usualP99()+margin, int64(0)
	for i := range l.during {
		if n := l.during[i].Swap(0); i > slowAbove {
			slow += n
		}
	}
	if l.inDebt() {
		l.credit++
	}
	l.credit = min(max(l.credit+l.requests.Swap(0)-slow*slowShare, -maxDebt), slowShare)
	return slow > 0 && l.inDebt()
}

// inDebt reports whether the share of slow requests is still too high.
func (l *latencies) inDebt() bool { return l.credit < 0 }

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
