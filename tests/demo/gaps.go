package main

import (
	"fmt"
	"time"
)

// gap is a range of revisions that no watch delivered, from first to last inclusive.
type gap struct{ first, last int64 }

func (g gap) size() int64 { return g.last - g.first + 1 }

func (g gap) String() string {
	if g.first == g.last {
		return fmt.Sprintf("revision %d", g.first)
	}
	return fmt.Sprintf("revisions %d to %d (%d)", g.first, g.last, g.size())
}

// findGaps returns the gaps in the revisions of events, starting at revision first.
func findGaps(events []seen, first int64) []gap {
	var gaps []gap
	for _, e := range events {
		if e.revision > first {
			gaps = append(gaps, gap{first, e.revision - 1})
		}
		first = e.revision + 1
	}
	return gaps
}

// limits describes which revisions a failover may skip, and how many.
type limits struct {
	// after is the lower bound for skipped revisions: every gap must be above it. To compute it,
	// take the oldest put that was in flight when the member was killed. The bound is the highest
	// revision that was acknowledged before that put started.
	after int64
	// before is the upper bound for skipped revisions: every gap must be below it. It is the lowest
	// revision of a put that began once all shards had recovered, or 0 if there is no such put.
	before int64
	// most is the maximum total number of skipped revisions.
	most int64
}

// lossLimits returns the range of revisions that a failover may have skipped. The two time
// arguments are when the member was killed, and when all shards accepted writes again.
func lossLimits(puts []put, killed, recovered time.Duration) limits {
	oldest := killed // start time of the oldest put that was in flight when the member was killed
	for _, p := range puts {
		if p.started < killed && (p.ended == 0 || p.ended >= killed) {
			oldest = min(oldest, p.started)
		}
	}
	var l limits
	for _, p := range puts {
		if p.outcome != acked {
			continue
		}
		if p.ended < oldest {
			l.after = max(l.after, p.revision)
		}
		if p.started > recovered && (l.before == 0 || p.revision < l.before) {
			l.before = p.revision
		}
	}
	return l
}

// within reports whether a gap is inside the allowed range.
func (l limits) within(g gap) bool {
	return g.first > l.after && (l.before == 0 || g.last < l.before)
}

// peakRate returns the highest number of puts that were acknowledged in one second.
func peakRate(puts []put) int64 {
	perSecond := map[int64]int64{}
	var peak int64
	for _, p := range puts {
		if p.outcome == acked {
			s := int64(p.ended / time.Second)
			perSecond[s]++
			peak = max(peak, perSecond[s])
		}
	}
	return peak
}
