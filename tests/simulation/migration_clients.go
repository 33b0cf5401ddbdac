package simulation

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/internal/reqctx"
)

const (
	// migrationLockTTL is the longest TTL of a lock's lease, in seconds.
	migrationLockTTL = 3
	// stragglerDelay is how long some clients keep using the source after the cutover. Their leases
	// expire in the destination meanwhile.
	stragglerDelay = (migrationLockTTL + 2) * time.Second
)

// acknowledgedWrite is a put or delete of one key that a cluster acknowledged. An empty value means
// a delete.
type acknowledgedWrite struct {
	key, value string
	revision   int64
	bySource   bool
}

// migratingClient uses the source until some time after the cutover, and then the destination.
type migratingClient struct {
	*migration
	name string
	rng  *rand.Rand
	// delay is how long the client keeps using the source after the cutover. If eager is set, the
	// client also tries the destination while that is still a standby.
	delay time.Duration
	eager bool
	// heldUntil is the time until which the client may assume that it holds its lock, based on its
	// lease's TTL.
	heldUntil time.Duration
}

func (x *migration) startClients() {
	client := func(name string, delay time.Duration) *migratingClient {
		return &migratingClient{migration: x, name: name, rng: x.newRand(), delay: delay}
	}
	for i := range 2 {
		writer := client(fmt.Sprint(i), stragglerDelay)
		writer.eager = i == 0
		x.working.Go(func() {
			for !x.stopped() {
				_ = writer.write() // a failed write may or may not have taken effect
				time.Sleep(upTo(writer.rng, 400*time.Millisecond))
			}
		})
		rivals := []*migratingClient{client(fmt.Sprint(i, "a"), 0), client(fmt.Sprint(i, "b"), stragglerDelay)}
		for j, c := range rivals {
			x.working.Go(func() {
				for !x.stopped() {
					c.useLock(fmt.Sprint("lock/", i), rivals[1-j])
					time.Sleep(between(c.rng, 100*time.Millisecond, 600*time.Millisecond))
				}
			})
		}
	}
}

// call makes one request to a random member of the client's current cluster.
func (c *migratingClient) call(do func(context.Context, *clientv3.Client) error) (bySource bool, err error) {
	cluster := c.round
	if c.switchedAt > 0 && c.Now() >= c.switchedAt+c.delay || c.eager && c.began && c.rng.IntN(2) == 0 {
		cluster = c.dest
	}
	return cluster == c.round, within(time.Second, func(ctx context.Context) error { return do(ctx, cluster.anyClient(c.rng)) })
}

// write puts or deletes keys in up to three shards, and records the changes if it succeeds.
func (c *migratingClient) write() error {
	var ops []clientv3.Op
	for _, i := range c.rng.Perm(len(c.keys))[:1+c.rng.IntN(len(c.keys))] {
		op := clientv3.OpPut(fmt.Sprint(c.keys[i], "/", c.rng.IntN(4)), fmt.Sprint(c.name, " at ", c.Now()))
		if c.rng.IntN(4) == 0 {
			op = clientv3.OpDelete(string(op.KeyBytes()))
		}
		ops = append(ops, op)
	}
	var resp *clientv3.TxnResponse
	bySource, err := c.call(func(ctx context.Context, cli *clientv3.Client) (err error) {
		resp, err = cli.Txn(ctx).Then(ops...).Commit()
		return err
	})
	if err != nil {
		return err
	}
	for i, op := range ops {
		if op.IsPut() || resp.Responses[i].GetResponseDeleteRange().Deleted > 0 {
			c.writes = append(c.writes, acknowledgedWrite{string(op.KeyBytes()), string(op.ValueBytes()), resp.Header.Revision, bySource})
		}
	}
	return nil
}

// useLock acquires a lock with a new lease, and holds the lock until one write has succeeded.
// Writes fail once the source cluster is fenced, so a client that has the lock at that time keeps
// it for as long as it can renew the lease. The simulation fails if the rival client holds the lock
// at the same time.
func (c *migratingClient) useLock(key string, rival *migratingClient) {
	ttl, asked := 2+c.rng.Int64N(migrationLockTTL-1), c.Now()
	lasts := time.Duration(ttl) * time.Second * 99 / 100 // subtract 1%, because the members' clocks drift
	var lease *clientv3.LeaseGrantResponse
	if _, err := c.call(func(ctx context.Context, cli *clientv3.Client) (err error) {
		lease, err = cli.Grant(ctx, ttl)
		return err
	}); err != nil {
		return
	}
	holds := false
	for expires := asked + lasts; c.Now() < expires && !c.stopped(); {
		if holds && c.write() == nil {
			break
		}
		if holds = holds || c.tryLock(key, lease.ID); holds && c.Now() < expires {
			c.heldUntil = expires
			if c.Now() < rival.heldUntil {
				c.Fail("two clients hold %s: %s until %v, and %s until %v", key, rival.name, rival.heldUntil, c.name, expires)
			}
		}
		time.Sleep(between(c.rng, 300*time.Millisecond, 800*time.Millisecond))
		asked = c.Now()
		_, err := c.call(func(ctx context.Context, cli *clientv3.Client) error {
			_, err := cli.KeepAliveOnce(ctx, lease.ID)
			return err
		})
		if err == nil {
			expires = asked + lasts
		} else if errors.Is(err, rpctypes.ErrLeaseNotFound) && c.Now() < expires {
			c.Fail("lease %x of client %s was lost before it expired at %v", lease.ID, c.name, expires)
		}
	}
	c.heldUntil = 0
	if holds {
		c.Counts["locks held"]++
	}
	_, _ = c.call(func(ctx context.Context, cli *clientv3.Client) error { // the lease expires if this fails
		_, err := cli.Revoke(ctx, lease.ID)
		return err
	})
}

// tryLock tries to acquire the lock with the given lease, and reports whether the lease now holds
// it. An earlier attempt that timed out may already have acquired the lock.
func (c *migratingClient) tryLock(key string, lease clientv3.LeaseID) (holds bool) {
	_, _ = c.call(func(ctx context.Context, cli *clientv3.Client) error {
		resp, err := cli.Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(key), "=", 0)).
			Then(clientv3.OpPut(key, c.name, clientv3.WithLease(lease))).Else(clientv3.OpGet(key)).Commit()
		holds = err == nil && (resp.Succeeded || resp.Responses[0].GetResponseRange().Kvs[0].Lease == int64(lease))
		return err
	})
	return holds
}

// checkMigrated checks both clusters after the cutover, when the clients have stopped.
func (x *migration) checkMigrated() {
	origin := migrateclient.Replaced(x.standbyStatus())
	if origin == nil {
		x.Fail("migrate switch succeeded, but the destination is still a standby")
	}
	from, to := x.anyClient(x.rng), x.dest.anyClient(x.rng)
	x.checkWritesSurvive(to, origin.Revision)
	x.until(recoveryTimeout, "the clusters were equal at the cutover", func(ctx context.Context) error {
		want, errFrom := from.Get(reqctx.AcceptStale(ctx), "", clientv3.WithPrefix(), clientv3.WithRev(origin.Revision))
		got, errTo := to.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(origin.Revision))
		wantRoles, errFromRoles := from.RoleList(ctx)
		gotRoles, errToRoles := to.RoleList(ctx)
		if err := errors.Join(errFrom, errTo, errFromRoles, errToRoles); err != nil {
			return err
		}
		if !slices.EqualFunc(want.Kvs, got.Kvs, func(a, b *mvccpb.KeyValue) bool { return proto.Equal(a, b) }) {
			x.Fail("the keys differ: the source had %v, and the destination had %v at revision %d", want.Kvs, got.Kvs, origin.Revision)
		}
		if x.keepsUsers() {
			wantRoles.Roles = x.destRoles
		}
		if !slices.Equal(wantRoles.Roles, gotRoles.Roles) {
			x.Fail("the roles differ: expected %v, but the destination has %v", wantRoles.Roles, gotRoles.Roles)
		}
		return nil
	})
	for _, m := range x.members {
		if within(callTimeout, func(ctx context.Context) error { _, err := fence.Writable(ctx, m.cli); return err }) == nil {
			x.Fail("both clusters accept writes: %s is not fenced after the cutover", m.Name)
		}
	}
	x.until(recoveryTimeout, "all locks expire in the destination", func(ctx context.Context) error {
		locks, err := to.Get(ctx, "lock/", clientv3.WithPrefix())
		if err == nil && locks.Count > 0 {
			err = fmt.Errorf("%v remain", locks.Kvs)
		}
		return err
	})
}

// checkWritesSurvive checks that the destination's event history contains each acknowledged write.
// It skips the writes whose events were compacted. checkMigrated covers those writes by comparing
// all keys.
func (x *migration) checkWritesSurvive(to *clientv3.Client, cutover int64) {
	var last *clientv3.PutResponse
	x.until(recoveryTimeout, "the destination accepts writes", func(ctx context.Context) (err error) {
		last, err = to.Put(ctx, "last", "write")
		return err
	})
	ctx, cancel := context.WithTimeout(context.Background(), recoveryTimeout)
	defer cancel()
	history := map[acknowledgedWrite]bool{}
	events := to.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(x.compacted+1))
	for reached := int64(0); reached < last.Header.Revision; {
		resp, open := <-events
		if !open || resp.Err() != nil {
			x.Fail("the destination's history ends at revision %d of %d: %v", reached, last.Header.Revision, resp.Err())
		}
		for _, e := range resp.Events {
			reached = e.Kv.ModRevision
			history[acknowledgedWrite{string(e.Kv.Key), string(e.Kv.Value), reached, reached <= cutover}] = true
		}
	}
	for _, w := range x.writes {
		if w.revision > x.compacted && !history[w] {
			x.Fail("an acknowledged write is lost: %+v; the cutover was at revision %d", w, cutover)
		}
	}
	x.Counts["acknowledged writes"] = len(x.writes)
}
