package latch

import "github.com/kvd-io/kvd/internal/base/invariants"

// checkGrantLocked asserts that no guard holds a latch that conflicts with a latch of g, which is
// about to be granted. To keep the cost linear, it skips range latches if g has wideFrom or more
// latches.
func (m *Manager) checkGrantLocked(g *Guard) {
	checkPoint := func(p *point, write bool) {
		invariants.Assert(p.holder == nil, "latch: %q is granted while a writer holds it", p.key)
		invariants.Assert(!write || m.mu.heldReads[p] == 0, "latch: %q is granted for writing while a reader holds it", p.key)
	}
	checkRanges := func(start, end string, write bool) {
		m.mu.ranges.Ascend(func(r *ranged) bool {
			if r.start < end && start < r.end && (write || r.write) {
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

// countReadsLocked updates heldReads when g is granted (1) or released (-1).
func (m *Manager) countReadsLocked(g *Guard, delta int) {
	for _, ref := range g.points {
		if ref.write {
			continue
		}
		if m.mu.heldReads == nil {
			m.mu.heldReads = map[*point]int{}
		}
		if m.mu.heldReads[ref.point] += delta; m.mu.heldReads[ref.point] == 0 {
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

// checkAbsorbLocked asserts that no guard but g holds a write latch on a key of d.
func (m *Manager) checkAbsorbLocked(g, d *Guard) {
	for _, ref := range d.points {
		p := ref.point
		invariants.Assert(p.holder == nil || p.holder == g, "latch: %q is absorbed while another writer holds it", p.key)
	}
}
