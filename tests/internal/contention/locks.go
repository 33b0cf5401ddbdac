package contention

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

const (
	firstLockLease = 1 << 48
	// lockTTL is the TTL of a lock's lease, in seconds. It is longer than a round of the stress
	// test, so that no client loses a lock because its lease expired.
	lockTTL = 3600
	// cleanupTimeout limits the lease grants and revocations, which keep running even if the
	// client's action is canceled.
	cleanupTimeout = time.Minute
)

// lock takes a lock through the Lock service and checks that no other client holds it. Each attempt
// uses a new lease, and so a new lock key. With a shared key, the delayed cleanup of a canceled
// attempt could delete the key of a later attempt.
func (c *client) lock(ctx context.Context) error {
	uncanceled, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	conn, id := c.conn.ActiveConnection(), firstLockLease+c.leaseIDs.Add(1)
	if _, err := pb.NewLeaseClient(conn).LeaseGrant(uncanceled, &pb.LeaseGrantRequest{ID: id, TTL: lockTTL}); err != nil {
		return err
	}
	// Revoking the lease releases the lock. If this call fails, revokeLockLeases revokes the lease
	// at the end of the run.
	defer c.conn.Revoke(uncanceled, clientv3.LeaseID(id))
	i := c.Rand.IntN(len(c.holders))
	if _, err := v3lockpb.NewLockClient(conn).Lock(ctx, &v3lockpb.LockRequest{Name: fmt.Appendf(nil, "mutex%d", i), Lease: id}); err != nil {
		return err
	}
	defer c.holders[i].Add(-1)
	if n := c.holders[i].Add(1); n != 1 {
		c.violation = fmt.Errorf("lock %d has %d holders", i, n)
	}
	timeutil.Sleep(uncanceled, 20*time.Millisecond)
	return nil
}

// revokeLockLeases revokes the leases whose grant or revocation had an unknown outcome.
func revokeLockLeases(ctx context.Context, conn *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	return probe.Until(ctx, interval, func(ctx context.Context) error {
		list, err := conn.Leases(ctx)
		if err != nil {
			return err
		}
		for _, l := range list.Leases {
			if l.ID < firstLockLease {
				continue
			}
			if _, err := conn.Revoke(ctx, l.ID); err != nil {
				return fmt.Errorf("revoking the lease of a lock: %w", err)
			}
		}
		return nil
	})
}
