package lease

import (
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// This file decides which expired or revoked lease is deleted next, so that leases with keys in an
// unavailable shard do not delay the others.
//
// Leases with the same registered key ranges need the same shards, and form a class. An attempt
// that has run for a quarter of the request timeout is stalled, and no longer counts as a worker.
// While a class has maxStalled such attempts, its other leases are parked.
//
//   - Every lease in Manager.mu.ending is in one queue, parked, or being attempted.
//   - A class has parked leases only while it has maxStalled stalled attempts. Every attempt has a
//     timeout, so no lease stays parked.
//   - At most maxWorkers attempts stall per quarter of the request timeout, which bounds the
//     goroutines.

const (
	// maxWorkers limits how many expired or revoked leases a member deletes concurrently. Deleting
	// one takes about three Raft round trips, so 1,000 leases per second need many workers if the
	// Raft log is slow. If the log is fast, the bottleneck is the rate at which shard owners mark
	// leases as expired.
	maxWorkers = 128
	// maxStalled is more than one, so that a single lease with very many keys parks no others.
	maxStalled   = 4
	stallDivisor = 4
)

// revocation is an expired or revoked lease that waits for its deletion, with the state of the
// earlier attempts. Manager.mu guards again, class and stalled.
type revocation struct {
	id int64
	// again is set if revoke was called for the ID after the last attempt began. That call may be
	// about a later lease with the same ID.
	again bool
	// class is empty until an attempt has read the lease's record.
	class   string
	stalled bool
	// deleted is the revision at which an earlier attempt deleted the lease's keys before it
	// failed, or 0.
	deleted  int64
	attempts int
	began    time.Time
}

// stalledClass is a class of leases with stalled attempts.
type stalledClass struct {
	attempts int
	parked   []*revocation
}

// classOf returns the class of a lease with the given registered key ranges. Two classes that get
// the same name only share their waits.
func classOf(spans []*kvdpb.LeaseSpan) string {
	starts := make([]string, len(spans))
	for i, s := range spans {
		starts[i] = string(s.GetStart())
	}
	slices.Sort(starts)
	return strings.Join(starts, "\x00")
}

// revoke queues a lease whose record is marked as being revoked, so that a worker deletes its keys
// and then its record. It does not block.
func (m *Manager) revoke(id int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if r := m.mu.ending[id]; r != nil {
		r.again = true
		return
	}
	m.mu.ending[id] = &revocation{id: id}
	m.mu.queue = append(m.mu.queue, m.mu.ending[id])
	m.addWorkersLocked(1)
}

// addWorkersLocked starts up to n workers.
func (m *Manager) addWorkersLocked(n int) {
	for ; n > 0 && m.mu.workers < maxWorkers && !m.mu.closed; n-- {
		m.mu.workers++
		m.wg.Go(m.work)
	}
}

// work deletes queued leases until there are none, or until one of its attempts has stalled.
func (m *Manager) work() {
	for r := m.next(); r != nil; r = m.next() {
		over := false // guarded by m.mu
		timer := time.AfterFunc(m.cfg.RequestTimeout/stallDivisor, func() {
			m.mu.Lock()
			defer m.mu.Unlock()
			if !over {
				m.stallLocked(r)
			}
		})
		done := m.tryEnd(r)
		timer.Stop()
		if done {
			m.cfg.Observer.LeasesChanged()
		}
		m.mu.Lock()
		over = true
		replaced := r.stalled
		m.finishLocked(r, done)
		m.mu.Unlock()
		if replaced {
			return
		}
	}
}

// next takes a lease for an attempt, and prefers those that have had none. If it returns nil, the
// caller no longer counts as a worker.
func (m *Manager) next() *revocation {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, queue := range []*[]*revocation{&m.mu.queue, &m.mu.retries} {
		for len(*queue) > 0 && !m.mu.closed {
			r := (*queue)[0]
			*queue = (*queue)[1:]
			if c := m.blockedLocked(r); c != nil {
				c.parked = append(c.parked, r)
				continue
			}
			r.again = false
			return r
		}
		*queue = nil
	}
	m.mu.workers--
	return nil
}

// classify records a lease's class, and reports whether the attempt should continue.
func (m *Manager) classify(r *revocation, spans []*kvdpb.LeaseSpan) bool {
	class := classOf(spans)
	m.mu.Lock()
	defer m.mu.Unlock()
	if r.stalled {
		return true // the attempt stays counted in the class that it had
	}
	r.class = class
	return m.blockedLocked(r) == nil
}

// blockedLocked returns a lease's class if its leases must be parked.
func (m *Manager) blockedLocked(r *revocation) *stalledClass {
	if c := m.mu.stalled[r.class]; c != nil && c.attempts >= maxStalled && r.class != "" {
		return c
	}
	return nil
}

// stallLocked replaces the worker whose attempt at r has stalled.
func (m *Manager) stallLocked(r *revocation) {
	if m.mu.stalled[r.class] == nil {
		m.mu.stalled[r.class] = &stalledClass{}
	}
	m.mu.stalled[r.class].attempts++
	r.stalled = true
	m.mu.workers--
	m.addWorkersLocked(1)
}

// finishLocked records the end of an attempt.
func (m *Manager) finishLocked(r *revocation, done bool) {
	if r.stalled {
		r.stalled = false
		c := m.mu.stalled[r.class]
		if c.attempts--; c.attempts < maxStalled {
			m.mu.retries = append(m.mu.retries, c.parked...)
			c.parked = nil
		}
		if c.attempts == 0 {
			delete(m.mu.stalled, r.class)
		}
	}
	switch {
	case !done:
		m.mu.retries = append(m.mu.retries, r)
	case r.again:
		*r = revocation{id: r.id}
		m.mu.queue = append(m.mu.queue, r)
	default:
		delete(m.mu.ending, r.id)
	}
	m.addWorkersLocked(len(m.mu.queue) + len(m.mu.retries))
}

// isStuck reports whether the deletion of a lease waits for shards that do not respond.
func (m *Manager) isStuck(id int64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.mu.ending[id]
	return r != nil && (r.stalled || m.blockedLocked(r) != nil)
}
