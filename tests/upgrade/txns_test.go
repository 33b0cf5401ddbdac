package upgrade

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// startCrossShardTxns runs competing transactions, range deletes and lease revocations through
// every member, on shards with one owner and with three owners. It returns once all clients are
// running. The function check lets them run a few more rounds, and then verifies the history.
func startCrossShardTxns(t *testing.T, c *cluster.Cluster, kvctl string) (check func()) {
	// The two sets share a shard, so their commits also compete with each other.
	one := &keySet{prefix: "txn/one/", keys: []string{"txn/one/a", "txn/one/b"}}
	spread := &keySet{prefix: "txn/spread/", keys: []string{"txn/spread/a", "txn/spread/b", "txn/spread/c"}}
	var clients []*clientv3.Client
	leader := 0
	for i, m := range c.Members {
		clients = append(clients, testcluster.Client(t, c, m))
		status, err := clients[i].Status(testcluster.Context(t), c.Endpoints()[i])
		require.NoError(t, err)
		if status.Leader == status.Header.MemberId {
			leader = i
		}
	}
	for i, start := range []string{one.keys[0], one.keys[1], spread.keys[1], spread.keys[2]} {
		placeShard(t, c, kvctl, start, c.Members[(leader+max(i-1, 0))%len(c.Members)])
	}
	before, err := clients[0].Get(testcluster.Context(t), "k")
	require.NoError(t, err)

	var running sync.WaitGroup
	var stopping atomic.Bool
	workers, ctx := errgroup.WithContext(t.Context())
	for _, set := range []*keySet{one, spread} {
		for _, cli := range clients {
			running.Add(1)
			workers.Go(func() error {
				err := set.round(ctx, cli)
				running.Done()
				for left := 5; err == nil && left > 0; {
					if stopping.Load() {
						left--
					}
					err = set.round(ctx, cli)
				}
				return err
			})
		}
	}
	running.Wait()
	return func() {
		stopping.Store(true)
		require.NoError(t, workers.Wait())
		one.checkHistory(t, clients[0], before.Header.Revision+1)
		spread.checkHistory(t, clients[0], before.Header.Revision+1)
	}
}

// placeShard creates a shard that begins at the key start, and transfers it to owner.
func placeShard(t *testing.T, c *cluster.Cluster, kvctl, start string, owner *cluster.Member) {
	testcluster.Eventually(t, func(ctx context.Context) error {
		_, splitErr := c.Kvctl(ctx, kvctl, "shard", "split", start) // an earlier attempt may have succeeded
		all, err := c.Shards(ctx, kvctl)
		at := slices.IndexFunc(all, func(s cluster.Shard) bool { return s.Start == start })
		if at < 0 {
			return errors.Join(fmt.Errorf("no shard begins at %s", start), splitErr, err)
		}
		_, err = c.Kvctl(ctx, kvctl, "shard", "transfer", fmt.Sprint(all[at].ID), owner.Name)
		return err
	})
}

// keySet holds keys in different shards. Every write changes all of them in the same way.
type keySet struct {
	prefix string
	keys   []string
	// puts counts the transactions. Each writes its number as the value.
	puts atomic.Int64
	// acknowledged maps the revision of each transaction to its value, and that of each range
	// delete to "".
	acknowledged sync.Map
}

func (s *keySet) put(ctx context.Context, cli *clientv3.Client, lease clientv3.LeaseID) (revision int64, _ error) {
	value := fmt.Sprint(s.puts.Add(1))
	var ops []clientv3.Op
	for _, key := range s.keys {
		ops = append(ops, clientv3.OpPut(key, value, clientv3.WithLease(lease)))
	}
	resp, err := cli.Txn(ctx).Then(ops...).Commit()
	if err != nil {
		return 0, fmt.Errorf("put %v: %w", s.keys, err)
	}
	return resp.Header.Revision, s.acknowledge(resp.Header.Revision, value)
}

func (s *keySet) acknowledge(revision int64, value string) error {
	if _, used := s.acknowledged.LoadOrStore(revision, value); used {
		return fmt.Errorf("two writes of %v have the revision %d", s.keys, revision)
	}
	return nil
}

// round writes the keys twice, and removes them with a range delete and with a lease revocation.
func (s *keySet) round(ctx context.Context, cli *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(ctx, testcluster.Timeout)
	defer cancel()
	if _, err := s.put(ctx, cli, clientv3.NoLease); err != nil {
		return err
	}
	deleted, err := cli.Delete(ctx, s.prefix, clientv3.WithPrefix())
	if err == nil && deleted.Deleted > 0 {
		err = s.acknowledge(deleted.Header.Revision, "")
	}
	if err != nil {
		return fmt.Errorf("delete %s: %w", s.prefix, err)
	}
	lease, err := cli.Grant(ctx, 3600)
	if err != nil {
		return fmt.Errorf("grant a lease: %w", err)
	}
	if _, err := s.put(ctx, cli, lease.ID); err != nil {
		return err
	}
	if _, err := cli.Revoke(ctx, lease.ID); err != nil {
		return fmt.Errorf("revoke the lease of %v: %w", s.keys, err)
	}
	got, err := cli.Get(ctx, s.prefix, clientv3.WithPrefix())
	if err != nil {
		return fmt.Errorf("read %s: %w", s.prefix, err)
	}
	for _, kv := range got.Kvs {
		if len(got.Kvs) != len(s.keys) || kv.ModRevision != got.Kvs[0].ModRevision || kv.Lease == int64(lease.ID) {
			return fmt.Errorf("after the revocation of lease %d, a read returned %v", lease.ID, got.Kvs)
		}
	}
	return nil
}

// checkHistory verifies that each revision changed all keys, and that each acknowledged write was
// applied exactly once.
func (s *keySet) checkHistory(t *testing.T, cli *clientv3.Client, from int64) {
	ctx, cancel := context.WithCancel(testcluster.Context(t))
	defer cancel()
	last, err := s.put(ctx, cli, clientv3.NoLease)
	require.NoError(t, err)
	history := map[int64][]string{}
	for watch := cli.Watch(ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithRev(from)); history[last] == nil; {
		resp := <-watch
		require.NoError(t, errors.Join(resp.Err(), ctx.Err()))
		for _, e := range resp.Events {
			history[e.Kv.ModRevision] = append(history[e.Kv.ModRevision], string(e.Kv.Value))
		}
	}
	for revision, value := range s.acknowledged.Range {
		require.Equal(t, slices.Repeat([]string{value.(string)}, len(s.keys)), history[revision.(int64)], "%s at revision %d", s.prefix, revision)
		delete(history, revision.(int64))
	}
	require.NotEmpty(t, history, "no lease revocation deleted %v", s.keys)
	for revision, values := range history {
		require.Equal(t, make([]string, len(s.keys)), values, "%s at revision %d, which must be a lease revocation", s.prefix, revision)
	}
	t.Logf("%s: %d transactions, %d lease revocations with keys", s.prefix, s.puts.Load(), len(history))
}
