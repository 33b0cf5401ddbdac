package lease

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/admission/memlimit"
	"github.com/kvd-io/kvd/internal/base/backoff"
	"github.com/kvd-io/kvd/internal/base/timeutil"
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
	return !timeutil.Sleep(m.ctx, backoff.Delay(endRetryFirst, endRetryMax, r.attempts-1))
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
