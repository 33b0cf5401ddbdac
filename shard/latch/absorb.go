package latch

import (
	"slices"

	"github.com/kvd-io/kvd/internal/base/invariants"
)

// Absorb lets g take over the latches of a request that waits only for g. g must hold its own
// latches. Absorb returns that request's Waiter, which will not be called, or nil if there is no
// such request. The request's guard is idle afterward, and the requests that waited for it now wait
// for g.
//
// The absorbed request would have been granted as soon as g was released, so it overtakes no other
// request. Absorb considers a request only if all its latches are on single keys and accept returns
// true. accept is called with the manager locked.
func (m *Manager) Absorb(g *Guard, accept func(Waiter) bool) Waiter {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed || g.state != held {
		return nil
	}
	for i := 0; i < len(g.blocked); {
		d := g.blocked[i]
		if d.blockers > 1 || len(d.points) == 0 || len(d.ranges) > 0 || d.state == waiting && !accept(d.waiter) {
			i++
			continue
		}
		waiter := d.waiter
		g.blocked = slices.Delete(g.blocked, i, i+1)
		m.absorbLocked(g, d)
		// The Waiter is nil if the absorbed request was canceled. Keep searching in that case,
		// because the requests that were queued behind it now wait for g.
		if waiter != nil {
			return waiter
		}
	}
	return nil
}

// TryAdd adds latches on single keys to g, without waiting. g must be unused, or hold its latches.
// TryAdd returns false, and changes nothing, if another request holds or waits for a conflicting
// latch. It skips a key that g already holds for writing, because other requests for that key wait
// for g anyway.
func (m *Manager) TryAdd(g *Guard, latches []Latch) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return false
	}
	var missing []*Latch
	for i := range latches {
		l := &latches[i]
		if !l.Span.IsKey() {
			return false
		}
		p := m.mu.points[string(l.Span.Start)]
		if p != nil && p.holder == g {
			continue
		}
		if m.conflictsLocked(g, p, l) {
			return false
		}
		missing = append(missing, l)
	}
	added := &Guard{}
	for _, l := range missing {
		m.insertLocked(added, l)
	}
	g.state = held
	m.absorbLocked(g, added)
	return true
}

// conflictsLocked reports whether a guard other than g holds or waits for a latch that conflicts
// with l. p is the manager's entry for the key of l, or nil if there is none.
func (m *Manager) conflictsLocked(g *Guard, p *point, l *Latch) (conflicts bool) {
	if p != nil && (p.last != nil || l.Write && slices.ContainsFunc(p.readers, func(r *Guard) bool { return r != g })) {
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
		m.checkAbsorbLocked(g, d)
		m.countReadsLocked(d, 1)
	}
	for _, ref := range d.points {
		p := ref.point
		if ref.write {
			p.holder = g
			m.writers.Add(1)
		} else if i := slices.Index(p.readers, d); i >= 0 {
			p.readers[i] = g
		}
		if p.last == d {
			p.last = g
		}
	}
	g.points = append(g.points, d.points...)
	inheritBlocked(g, d)
	*d = Guard{}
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
