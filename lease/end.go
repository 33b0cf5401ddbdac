package lease

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// endRetryFirst and endRetryMax are the first and the longest delay before retrying a failed
	// attempt to delete a lease and its keys.
	endRetryFirst = 20 * time.Millisecond
	endRetryMax   = time.Second
	// warnAfter is how long the deletion of a lease must keep failing before a warning is logged.
	// warnInterval is the minimum time between such warnings.
	warnAfter    = 5 * time.Second
	warnInterval = 10 * time.Second
)

// Shards adapts a Manager to the interface shard.Leases.
type Shards struct{ *Manager }

// Revoke is called by a local shard owner after it has marked a lease as revoking.
func (s Shards) Revoke(id int64) { s.revoke(id) }

// Stuck reports whether the deletion of a revoked lease waits for shards that do not respond.
func (s Shards) Stuck(id int64) bool { return s.isStuck(id) }

// Expired counts an expired lease.
func (s Shards) Expired() { s.stats.expired.Add(1) }

// Memory returns the tenant's memory budget (Config.Memory). Package shard passes the budget to the
// lessor.
func (s Shards) Memory() *memlimit.Budget { return s.cfg.Memory }

// tryEnd makes one attempt to end a lease, and backs off if it fails. It returns true if the lease
// has ended or the manager is closed.
func (m *Manager) tryEnd(r *revocation) (done bool) {
	if r.attempts++; r.attempts == 1 {
		r.began = time.Now()
	}
	ctx, cancel := context.WithTimeout(m.ctx, m.cfg.RequestTimeout)
	err := m.end(ctx, r)
	cancel()
	if err == nil || m.ctx.Err() != nil {
		return true
	}
	if errors.Is(err, errParked) {
		return false
	}
	m.logFailure(r.id, r.attempts, time.Since(r.began), err)
	return !timeutil.Sleep(m.ctx, timeutil.BackoffDelay(endRetryFirst, endRetryMax, r.attempts-1))
}

// logFailure logs a failed attempt to delete a lease. It logs at debug level, or as a warning once
// the failures have lasted longer than a failover takes. Warnings are rate limited over all leases,
// because one unavailable shard can block thousands of leases.
func (m *Manager) logFailure(id int64, attempt int, elapsed time.Duration, err error) {
	level := zap.DebugLevel
	m.mu.Lock()
	if elapsed >= warnAfter && time.Since(m.mu.warned) >= warnInterval {
		level, m.mu.warned = zap.WarnLevel, time.Now()
	}
	pending := len(m.mu.ending)
	m.mu.Unlock()
	m.cfg.Logger.Log(level, "cannot delete an expired or revoked lease and its keys; retrying. Check `kvctl status` if this persists",
		zap.String("lease", fmt.Sprintf("%016x", id)), zap.Int("attempts", attempt), zap.Duration("elapsed", elapsed),
		zap.Int("pending-leases", pending), zap.Error(err))
}

// errEnded means that the lease no longer exists. Its ID may have been reused by a later lease.
var errEnded = errors.New("the lease has already ended")

// errParked means that a lease's deletion must wait for others that need the same shards.
var errParked = errors.New("the lease's shards do not respond")

// inspect reads a lease's record, even if the lease is marked as being revoked. It fails with
// errEnded if the record does not exist.
func (m *Manager) inspect(ctx context.Context, id int64) (Info, error) {
	answer, _, err := m.cfg.Router.Lease(ctx, keyspace.Lease(id), &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Inspect{Inspect: id}})
	if errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
		return Info{}, errEnded
	}
	if err != nil {
		return Info{}, err
	}
	return oneInfo(id, answer)
}

// end deletes the keys and then the record of a lease that is marked as revoking.
func (m *Manager) end(ctx context.Context, r *revocation) error {
	id := r.id
	info, err := m.inspect(ctx, id)
	if errors.Is(err, errEnded) || (err == nil && !info.revoking) {
		return nil
	}
	if err != nil {
		return err
	}
	if !m.classify(r, info.spans) {
		return errParked
	}
	revision, err := m.deleteKeys(ctx, info)
	if errors.Is(err, errEnded) {
		return nil
	}
	if err != nil {
		return err
	}
	r.deleted = cmp.Or(r.deleted, revision)
	_, _, err = m.cfg.Router.Lease(ctx, keyspace.Lease(id), &kvdpb.LeaseCall{
		Step: &kvdpb.LeaseCall_Drop{Drop: id}, Deleted: r.deleted, Nonce: &info.nonce})
	if err != nil {
		return fmt.Errorf("drop record: %w", err)
	}
	return nil
}

// The code below decides which expired or revoked lease is deleted next, so that leases with keys
// in an unavailable shard do not delay the others.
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
