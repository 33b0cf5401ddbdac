package latch

import (
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// wideFrom is the number of latches at which a request counts as wide. The overlapping latches of a
// wide request are merged before the search for conflicts. The search then visits each existing
// latch once, instead of once for every latch of the request.
const wideFrom = 16

// Coverage is the set of keys that a request has latched.
type Coverage struct {
	all, written spanSet
}

// CoverageOf merges latches. The result aliases their keys.
func CoverageOf(latches []Latch) Coverage {
	all, written := make([]keyspace.Span, 0, len(latches)), make([]keyspace.Span, 0, len(latches))
	for _, l := range latches {
		all = append(all, l.Span)
		if l.Write {
			written = append(written, l.Span)
		}
	}
	return Coverage{all: newSpanSet(all), written: newSpanSet(written)}
}

// Covers reports whether all keys of span are latched.
func (c Coverage) Covers(span keyspace.Span) bool { return c.all.ContainsSpan(span) }

// Writes reports whether all keys of span are latched for writing.
func (c Coverage) Writes(span keyspace.Span) bool { return c.written.ContainsSpan(span) }

// WritesKey reports whether key is latched for writing.
func (c Coverage) WritesKey(key []byte) bool { return c.written.Contains(key) }

// blockWideLocked makes g, a request with many latches, wait for the earlier guards that conflict
// with its merged latches c.
func (m *Manager) blockWideLocked(g *Guard, c Coverage) {
	for i := range c.all {
		m.blockOnPointsLocked(g, &c.all[i], false)
	}
	for i := range c.written {
		m.blockOnPointsLocked(g, &c.written[i], true)
	}
	m.mu.ranges.Ascend(func(r *ranged) bool {
		if span := r.span(); c.written.Overlaps(span) || (r.write && c.all.Overlaps(span)) {
			blockedBy(g, r.guard)
		}
		return true
	})
}

// waitWideLocked makes g wait for the guards that hold a write latch on any key of spans.
func (m *Manager) waitWideLocked(g *Guard, spans spanSet) {
	for i := range spans {
		m.visitPointsLocked(&spans[i], func(p *point) bool {
			if p.holder != nil {
				blockedBy(g, p.holder)
			}
			return true
		})
	}
	m.mu.ranges.Ascend(func(r *ranged) bool {
		if r.write && r.guard.state == held && spans.Overlaps(r.span()) {
			blockedBy(g, r.guard)
		}
		return true
	})
}

func (r *ranged) span() keyspace.Span {
	return keyspace.Span{Start: []byte(r.start), End: []byte(r.end)}
}
