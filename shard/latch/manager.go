package latch

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/google/btree"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Latch is one span to be latched, for reading or for writing.
type Latch struct {
	Span  keyspace.Span
	Write bool
}

// Manager holds a shard's latches for one period of ownership. It is safe for concurrent use.
type Manager struct {
	// writers counts the held write latches. It is incremented before a request learns that its
	// write latches are granted.
	writers atomic.Int64

	mu struct {
		sync.Mutex
		closed bool
		seq    uint64
		points map[string]*point
		order  *btree.BTreeG[*point]
		ranges *btree.BTreeG[*ranged]
		// waiting is the head of the list of waiting guards.
		waiting *Guard
		// free holds unused [point] structs for reuse. A point becomes unused when no guard refers
		// to it.
		free []*point
		// heldReads counts the read latches that each guard holds on a key. Only assertions use it.
		heldReads map[*point]map[*Guard]int
	}
}

const (
	treeDegree = 16
	// maxFree limits the number of [point] structs that are kept for reuse.
	maxFree = 1024
)

// New returns a manager without latches.
func New() *Manager {
	m := &Manager{}
	m.mu.points = make(map[string]*point)
	m.mu.order = btree.NewG(treeDegree, func(a, b *point) bool { return a.key < b.key })
	m.mu.ranges = btree.NewG(treeDegree, func(a, b *ranged) bool {
		if a.start != b.start {
			return a.start < b.start
		}
		return a.seq < b.seq
	})
	return m
}

// Acquire requests the given latches for g, behind all earlier requests. The latches may overlap
// each other, and empty spans are ignored. Acquire does not retain the spans' bytes. If it returns
// Queued, w is called once the latches are held.
func (m *Manager) Acquire(g *Guard, latches []Latch, w Waiter) (status Status) {
	if invariants.Enabled {
		defer stallIfQueued(&status)
	}
	var wide Coverage
	if len(latches) >= wideFrom {
		wide = CoverageOf(latches)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return Closed
	}
	g.waiter = w
	// Find all conflicts before inserting any latch, so that a request cannot conflict with itself.
	if len(latches) >= wideFrom {
		m.blockWideLocked(g, wide)
	} else {
		for i := range latches {
			m.blockLocked(g, &latches[i])
		}
	}
	for i := range latches {
		m.insertLocked(g, &latches[i])
	}
	return m.grantOrQueueLocked(g)
}

// WaitWriters makes g wait for the guards that currently hold a write latch on any key of the
// spans. g acquires no latches, and must not be released.
func (m *Manager) WaitWriters(g *Guard, spans []keyspace.Span, w Waiter) (status Status) {
	if invariants.Enabled {
		defer stallIfQueued(&status)
	}
	if m.writers.Load() == 0 {
		return Granted
	}
	var wide spanSet
	if len(spans) >= wideFrom {
		wide, spans = newSpanSet(slices.Clone(spans)), nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return Closed
	}
	g.waiter = w
	if len(wide) > 0 {
		m.waitWideLocked(g, wide)
	}
	for i := range spans {
		m.visitWritersLocked(&spans[i], func(holder *Guard) bool {
			blockedBy(g, holder)
			return true
		})
	}
	if g.blockers == 0 {
		g.waiter = nil
		return Granted
	}
	g.state = waiting
	m.pushWaitingLocked(g)
	return Queued
}

// HasWriter reports whether some guard holds a write latch that overlaps span. A closed manager
// returns true.
func (m *Manager) HasWriter(span keyspace.Span) bool {
	if m.writers.Load() == 0 {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	found := m.mu.closed
	m.visitWritersLocked(&span, func(*Guard) bool {
		found = true
		return false
	})
	return found
}

// Cancel cancels the wait of g, and reports whether g was still waiting. If it returns true, the
// Waiter of g is never called, and g must not be reused. If it returns false, nothing has changed.
// Either the latches were already granted and the Waiter is called, or the manager was closed.
func (m *Manager) Cancel(g *Guard) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if g.state != waiting || m.mu.closed {
		return false
	}
	g.state = ghost
	g.waiter = nil
	m.removeWaitingLocked(g)
	return true
}

// Release releases a guard's latches, and calls the waiters that are no longer blocked.
func (m *Manager) Release(g *Guard) {
	m.mu.Lock()
	var granted []*Guard
	if !m.mu.closed && g.state == held {
		granted = m.releaseLocked(g, nil)
	}
	m.mu.Unlock()
	for _, d := range granted {
		d.waiter.Latched(d, true)
	}
}

// Close rejects all further requests, and calls all waiters with ok set to false. Guards that hold
// latches no longer need to be released.
func (m *Manager) Close() {
	m.mu.Lock()
	var closed []*Guard
	if !m.mu.closed {
		m.mu.closed = true
		for g := m.mu.waiting; g != nil; g = g.next {
			closed = append(closed, g)
		}
		m.mu.waiting, m.mu.free = nil, nil
		m.mu.points = nil
		m.mu.order.Clear(false)
		m.mu.ranges.Clear(false)
	}
	m.mu.Unlock()
	for _, g := range closed {
		g.waiter.Latched(g, false)
	}
}

// grantOrQueueLocked grants g if nothing blocks it, and queues it otherwise.
func (m *Manager) grantOrQueueLocked(g *Guard) Status {
	if g.blockers == 0 {
		m.grantLocked(g)
		return Granted
	}
	g.state = waiting
	m.pushWaitingLocked(g)
	return Queued
}

// blockLocked makes g wait for the earlier guards that conflict with l.
func (m *Manager) blockLocked(g *Guard, l *Latch) {
	if l.Span.Empty() {
		return
	}
	m.blockOnPointsLocked(g, &l.Span, l.Write)
	m.visitRangesLocked(&l.Span, func(r *ranged) bool {
		if l.Write || r.write {
			blockedBy(g, r.guard)
		}
		return true
	})
}

// blockOnPointsLocked makes g wait for the earlier guards that have a conflicting single-key latch
// within span.
func (m *Manager) blockOnPointsLocked(g *Guard, span *keyspace.Span, write bool) {
	if span.IsKey() {
		if p := m.mu.points[string(span.Start)]; p != nil {
			p.block(g, write)
		}
		return
	}
	m.visitPointsLocked(span, func(p *point) bool {
		p.block(g, write)
		return true
	})
}

// block makes g wait for the guards that have a conflicting latch on this key.
func (p *point) block(g *Guard, write bool) {
	if write && len(p.readers) > 0 {
		for _, r := range p.readers {
			blockedBy(g, r)
		}
	} else if p.last != nil {
		blockedBy(g, p.last)
	}
}

// blockedBy makes g wait for blocker. It counts the blocker once, even if several latches conflict.
func blockedBy(g, blocker *Guard) {
	if n := len(blocker.blocked); n > 0 && blocker.blocked[n-1] == g {
		return
	}
	g.blockers++
	blocker.blocked = append(blocker.blocked, g)
}

func (m *Manager) insertLocked(g *Guard, l *Latch) {
	if l.Span.Empty() {
		return
	}
	if !l.Span.IsKey() {
		m.mu.seq++
		r := &ranged{
			start: string(l.Span.Start), end: string(l.Span.End),
			seq: m.mu.seq, write: l.Write, guard: g,
		}
		g.ranges = append(g.ranges, r)
		m.mu.ranges.ReplaceOrInsert(r)
		return
	}
	p := m.mu.points[string(l.Span.Start)]
	if p == nil {
		p = m.newPointLocked(string(l.Span.Start))
	}
	switch {
	case p.last == g:
		// The request also has a write latch on this key, which covers the read.
		return
	case l.Write:
		p.last = g
		clear(p.readers)
		p.readers = p.readers[:0]
	case slices.Contains(p.readers, g):
		return
	default:
		p.readers = append(p.readers, g)
	}
	p.refs++
	if g.points == nil {
		g.points = g.onePoint[:0]
	}
	g.points = append(g.points, pointRef{point: p, write: l.Write})
}

func (m *Manager) newPointLocked(key string) *point {
	var p *point
	if n := len(m.mu.free); n > 0 {
		p = m.mu.free[n-1]
		m.mu.free = m.mu.free[:n-1]
	} else {
		p = &point{}
	}
	p.key = key
	m.mu.points[key] = p
	m.mu.order.ReplaceOrInsert(p)
	return p
}

func (m *Manager) dropPointLocked(p *point) {
	delete(m.mu.points, p.key)
	m.mu.order.Delete(p)
	if len(m.mu.free) < maxFree {
		*p = point{readers: p.readers[:0]}
		m.mu.free = append(m.mu.free, invariants.Recycle(p))
	}
}

// grantLocked marks the latches of g as held.
func (m *Manager) grantLocked(g *Guard) {
	if invariants.Enabled {
		m.checkGrantLocked(g, g)
		m.countReadsLocked(g, g, 1)
	}
	g.state = held
	n := int64(0)
	for _, ref := range g.points {
		if ref.write {
			ref.point.holder = g
			n++
		}
	}
	for _, r := range g.ranges {
		if r.write {
			n++
		}
	}
	if n > 0 {
		m.writers.Add(n)
	}
}

// releaseLocked removes g's latches, and appends the guards that are no longer blocked to granted.
// Canceled guards (ghosts) among those are released in turn.
func (m *Manager) releaseLocked(g *Guard, granted []*Guard) []*Guard {
	if invariants.Enabled {
		m.countReadsLocked(g, g, -1)
	}
	n := int64(0)
	for _, ref := range g.points {
		p := ref.point
		if invariants.Enabled {
			invariants.Assert(p.refs > 0, "latch: a guard refers to a released point")
		}
		if ref.write {
			p.holder = nil
			n++
		} else if i := slices.Index(p.readers, g); i >= 0 {
			p.readers = slices.Delete(p.readers, i, i+1)
		}
		if p.last == g {
			p.last = nil
		}
		if p.refs--; p.refs == 0 {
			m.dropPointLocked(p)
		}
	}
	for _, r := range g.ranges {
		m.mu.ranges.Delete(r)
		if r.write {
			n++
		}
	}
	if n > 0 {
		m.writers.Add(-n)
	}
	blocked := g.blocked
	*g = Guard{}
	for _, d := range blocked {
		if d.blockers--; d.blockers > 0 {
			continue
		}
		switch d.state {
		case ghost:
			m.grantLocked(d)
			granted = m.releaseLocked(d, granted)
		case waiting:
			m.removeWaitingLocked(d)
			m.grantLocked(d)
			granted = append(granted, d)
		}
	}
	return granted
}

// visitPointsLocked visits the latched keys inside a span.
func (m *Manager) visitPointsLocked(s *keyspace.Span, fn func(*point) bool) {
	m.mu.order.AscendRange(&point{key: string(s.Start)}, &point{key: string(s.End)}, fn)
}

// visitRangesLocked visits the latched ranges that overlap a span.
func (m *Manager) visitRangesLocked(s *keyspace.Span, fn func(*ranged) bool) {
	if m.mu.ranges.Len() == 0 {
		return
	}
	start, end := string(s.Start), string(s.End)
	m.mu.ranges.Ascend(func(r *ranged) bool {
		if r.start >= end {
			return false
		}
		if r.end <= start {
			return true
		}
		return fn(r)
	})
}

// visitWritersLocked visits the guards that hold a write latch overlapping s.
func (m *Manager) visitWritersLocked(s *keyspace.Span, fn func(*Guard) bool) {
	if s.Empty() {
		return
	}
	if s.IsKey() {
		if p := m.mu.points[string(s.Start)]; p != nil && p.holder != nil && !fn(p.holder) {
			return
		}
	} else {
		m.visitPointsLocked(s, func(p *point) bool {
			return p.holder == nil || fn(p.holder)
		})
	}
	m.visitRangesLocked(s, func(r *ranged) bool {
		return !r.write || r.guard.state != held || fn(r.guard)
	})
}

func (m *Manager) pushWaitingLocked(g *Guard) {
	g.prev, g.next = nil, m.mu.waiting
	if g.next != nil {
		g.next.prev = g
	}
	m.mu.waiting = g
}

func (m *Manager) removeWaitingLocked(g *Guard) {
	if g.prev != nil {
		g.prev.next = g.next
	} else {
		m.mu.waiting = g.next
	}
	if g.next != nil {
		g.next.prev = g.prev
	}
	g.prev, g.next = nil, nil
}
