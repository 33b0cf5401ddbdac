package traffic

import (
	"context"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/history"
)

// MaxLeaseTTL is the longest time to live, in seconds, that UseLeases requests.
const MaxLeaseTTL = 4

// UseLeases grants one lease after another until stop is closed. It attaches keys to each, keeps it
// alive for a while, and then revokes it or lets it expire. Other clients write the same keys.
func (c *Client) UseLeases(cli *clientv3.Client, stop <-chan struct{}) {
	for !stopped(stop) {
		c.useLease(cli, stop)
	}
}

func stopped(stop <-chan struct{}) bool {
	select {
	case <-stop:
		return true
	default:
		return false
	}
}

func (c *Client) useLease(cli *clientv3.Client, stop <-chan struct{}) {
	r, id, rng := c.t.Recorder, c.t.values.Add(1), c.Rand
	call := func(do func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(context.Background(), Timeout)
		defer cancel()
		return do(ctx)
	}
	lease := pb.NewLeaseClient(cli.ActiveConnection())
	attach := func() {
		put := c.Put(c.Key())
		put.Lease = id
		_, _ = c.Do(context.Background(), history.Request{Put: put})
	}
	revoke := func() { _ = call(func(ctx context.Context) error { return r.Revoke(ctx, lease, c.ID, c.Member, id) }) }
	err := call(func(ctx context.Context) error {
		return r.Grant(ctx, lease, c.ID, c.Member, id, 1+rng.Int64N(MaxLeaseTTL))
	})
	if err != nil {
		// The grant may have succeeded despite the error. Attach a key anyway, to check that such a
		// lease also expires with its keys.
		attach()
	}
	for beats := rng.IntN(8); beats >= 0 && !stopped(stop); beats-- {
		for range rng.IntN(3) {
			attach()
		}
		time.Sleep(time.Duration(rng.IntN(700)) * time.Millisecond)
		_ = call(func(ctx context.Context) error { return r.KeepAlive(ctx, cli, c.ID, c.Member, id) })
	}
	switch rng.IntN(5) {
	case 0, 1:
		revoke()
	case 2:
		// A put races with the revocation.
		var both sync.WaitGroup
		both.Go(attach)
		revoke()
		both.Wait()
	}
}

// NoLeases returns an error while the store has a lease, or a key that is attached to one.
func NoLeases(ctx context.Context, cli *clientv3.Client) error {
	list, err := cli.Leases(ctx)
	if err != nil {
		return fmt.Errorf("listing leases: %w", err)
	}
	if n := len(list.Leases); n > 0 {
		return fmt.Errorf("%d leases are left, such as %d", n, list.Leases[0].ID)
	}
	// The values could take too long on a slow link. kvd returns leases in a keys-only range.
	all, err := cli.Get(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithKeysOnly())
	if err != nil {
		return err
	}
	for _, kv := range all.Kvs {
		if kv.Lease != 0 {
			return fmt.Errorf("%q outlives its lease %d", kv.Key, kv.Lease)
		}
	}
	return nil
}
