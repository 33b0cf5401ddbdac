package latch

import (
	"slices"

	"github.com/kvd-io/kvd/internal/invariants"
)

// Absorb lets g take over the latches of a request that waits only for g. g must hold its own
// latches. Absorb returns that request's Waiter, which will not be called, or nil if there is no
// such request. The request's guard is idle afterward, and the requests that waited for it now wait
// for g.
//
// The absorbed request would have been granted as soon as g was released, so it overtakes no other
// request. Absorb considers a request only if accept returns true. accept is called with the
// manager locked.
func (m *Manager) Absorb(g *Guard, accept func(Waiter) bool) Waiter {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed || g.state != held {
		return nil
	}
	for i := 0; i < len(g.blocked); {
		d := g.blocked[i]
		if d.blockers > 1 || !d.hasLatches() || d.state == waiting && !accept(d.waiter) {
			i++
			continue
		}
		waiter := d.waiter
		g.blocked = slices.Delete(g.blocked, i, i+1)
		m.absorbLocked(g, d)
		// The Waiter is nil if the absorbed request was canceled. Search again in that case,
		// because the requests that were queued behind it now wait for g.
		if waiter != nil {
			return waiter
		}
		i = 0
	}
	return nil
}

// Merge moves the latches of d to g. Both guards must hold their latches. d is idle afterward, and
// the requests that waited for it now wait for g.
func (m *Manager) Merge(g, d *Guard) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.mu.closed && g != d && g.state == held && d.state == held {
		if invariants.Enabled {
			m.countReadsLocked(d, d, -1)
			m.countReadsLocked(d, g, 1)
		}
		moveLatches(g, d)
	}
}

// SharesWaiters reports whether a request for latches waits both for g and for another request.
func (m *Manager) SharesWaiters(g *Guard) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.ContainsFunc(g.blocked, func(d *Guard) bool { return d.blockers > 1 && d.hasLatches() })
}

// TryAdd adds latches to g, without waiting. g must be unused, or hold its latches. TryAdd returns
// false, and changes nothing, if another request holds or waits for a conflicting latch. It skips a
// key that g holds for writing, and a latch that one of g's ranges covers, because conflicting
// requests wait for g anyway.
//
// To limit its work, TryAdd also returns false if 16 or more of the latches are ranges.
func (m *Manager) TryAdd(g *Guard, latches []Latch) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return false
	}
	var missing []*Latch
	ranges := 0
	for i := range latches {
		l := &latches[i]
		if !l.Span.IsKey() {
			ranges++
		}
		switch {
		case ranges >= wideFrom:
			return false
		case l.Span.Empty() || m.coversLocked(g, l):
		case m.conflictsLocked(g, l):
			return false
		default:
			missing = append(missing, l)
		}
	}
	added := &Guard{}
	for _, l := range missing {
		m.insertLocked(added, l)
	}
	g.state = held
	m.absorbLocked(g, added)
	return true
}

// coversLocked reports whether g holds l's key for writing, or has a range latch that includes l.
func (m *Manager) coversLocked(g *Guard, l *Latch) bool {
	if p := m.mu.points[string(l.Span.Start)]; p != nil && p.holder == g && l.Span.IsKey() {
		return true
	}
	return slices.ContainsFunc(g.ranges, func(r *ranged) bool {
		return (r.write || !l.Write) && r.start <= string(l.Span.Start) && string(l.Span.End) <= r.end
	})
}

// conflictsLocked reports whether a guard other than g holds or waits for a latch that conflicts
// with l. It ignores single-key latches on the keys that g holds for writing.
func (m *Manager) conflictsLocked(g *Guard, l *Latch) (conflicts bool) {
	check := func(p *point) bool {
		conflicts = p.holder != g &&
			(p.last != nil || l.Write && slices.ContainsFunc(p.readers, func(r *Guard) bool { return r != g }))
		return !conflicts
	}
	if !l.Span.IsKey() {
		m.visitPointsLocked(&l.Span, check)
	} else if p := m.mu.points[string(l.Span.Start)]; p != nil {
		check(p)
	}
	if conflicts {
		return true
	}
	m.visitRangesLocked(&l.Span, func(r *ranged) bool {
		conflicts = r.guard != g && (l.Write || r.write)
		return !conflicts
	})
	return conflicts
}

func (m *Manager) absorbLocked(g, d *Guard) {
	if d.state == waiting {
		m.removeWaitingLocked(d)
	}
	if invariants.Enabled {
		m.checkGrantLocked(d, g)
		m.countReadsLocked(d, g, 1)
	}
	m.writers.Add(moveLatches(g, d))
}

// moveLatches makes g the holder of d's latches, and returns the number of write latches among
// them.
func moveLatches(g, d *Guard) (writes int64) {
	for _, ref := range d.points {
		p := ref.point
		if ref.write {
			p.holder = g
			writes++
		} else if i := slices.Index(p.readers, d); i >= 0 {
			p.readers[i] = g
		}
		if p.last == d {
			p.last = g
		}
	}
	for _, r := range d.ranges {
		r.guard = g
		if r.write {
			writes++
		}
	}
	g.points, g.ranges = append(g.points, d.points...), append(g.ranges, d.ranges...)
	inheritBlocked(g, d)
	*d = Guard{}
	return writes
}

// inheritBlocked makes the guards that wait for d wait for g instead. A guard that waits for both
// counts g once.
func inheritBlocked(g, d *Guard) {
	for _, b := range d.blocked {
		b.inherited = true
	}
	for _, b := range g.blocked {
		if b.inherited {
			b.inherited = false
			b.blockers--
		}
	}
	for _, b := range d.blocked {
		if b.inherited {
			b.inherited = false
			g.blocked = append(g.blocked, b)
		}
	}
}
