package latch

import "github.com/kvd-io/kvd/internal/invariants"

// checkGrantLocked asserts that only holder has latches that conflict with those of g, which holder
// is about to get. holder is g, or the guard that absorbs g. To keep the cost linear, the check
// skips range latches if g has wideFrom or more latches.
func (m *Manager) checkGrantLocked(g, holder *Guard) {
	checkPoint := func(p *point, write bool) {
		invariants.Assert(p.holder == nil || p.holder == holder, "latch: %q is granted while a writer holds it", p.key)
		readers := m.mu.heldReads[p]
		invariants.Assert(!write || len(readers) == 0 || len(readers) == 1 && readers[holder] > 0,
			"latch: %q is granted for writing while a reader holds it", p.key)
	}
	checkRanges := func(start, end string, write bool) {
		m.mu.ranges.Ascend(func(r *ranged) bool {
			if r.guard != holder && r.start < end && start < r.end && (write || r.write) {
				invariants.Assert(r.guard.state != held, "latch: [%q, %q) is granted while [%q, %q) is held", start, end, r.start, r.end)
			}
			return r.start < end
		})
	}
	for _, ref := range g.points {
		checkPoint(ref.point, ref.write)
	}
	if len(g.points)+len(g.ranges) >= wideFrom {
		return
	}
	for _, ref := range g.points {
		checkRanges(ref.point.key, ref.point.key+"\x00", ref.write)
	}
	for _, r := range g.ranges {
		span := r.span()
		m.visitPointsLocked(&span, func(p *point) bool {
			checkPoint(p, r.write)
			return true
		})
		checkRanges(r.start, r.end, r.write)
	}
}

// countReadsLocked updates heldReads when holder gets (1) or gives up (-1) the latches of g.
func (m *Manager) countReadsLocked(g, holder *Guard, delta int) {
	for _, ref := range g.points {
		if ref.write {
			continue
		}
		if m.mu.heldReads == nil {
			m.mu.heldReads = map[*point]map[*Guard]int{}
		}
		readers := m.mu.heldReads[ref.point]
		if readers == nil {
			readers = map[*Guard]int{}
			m.mu.heldReads[ref.point] = readers
		}
		if readers[holder] += delta; readers[holder] == 0 {
			delete(readers, holder)
		}
		if len(readers) == 0 {
			delete(m.mu.heldReads, ref.point)
		}
	}
}

// stallIfQueued may delay the caller of Acquire or WaitWriters if its request was queued, in order
// to expose races in tests. It runs after the manager is unlocked, when another goroutine may
// already continue with the request.
func stallIfQueued(status *Status) {
	if *status == Queued {
		invariants.Stall()
	}
}

// maxCheckedLatches bounds the cost of CheckHeld for a request with many keys.
const maxCheckedLatches = 16

// CheckHeld asserts that the write latches of a request have not been released.
func (m *Manager) CheckHeld(latches []Latch) {
	for _, l := range latches[:min(len(latches), maxCheckedLatches)] {
		invariants.Assert(!l.Write || l.Span.Empty() || m.HasWriter(l.Span), "latch: the write latch of %v was released too early", l.Span)
	}
}
