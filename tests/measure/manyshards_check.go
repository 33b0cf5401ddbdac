package main

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

const shardPrefix = "shard/"

// shardKey returns the first key of shard i.
func shardKey(i int) string { return fmt.Sprintf("%s%06d", shardPrefix, i) }

// putEach writes one key in each shard. Set retry if shards may not have an owner yet.
func (r *shardRun) putEach(ctx context.Context, cli *clientv3.Client, retry bool) error {
	return load.Each(ctx, r.shards, 16, func(ctx context.Context, i int) error {
		put := func(ctx context.Context) error {
			if _, err := cli.Put(ctx, shardKey(i), fmt.Sprint(i)); err != nil {
				return fmt.Errorf("put into shard %d: %w", i, err)
			}
			return nil
		}
		if retry {
			return probe.Until(ctx, 0, put)
		}
		return put(ctx)
	})
}

// requestTimes are the latencies of requests across shards.
type requestTimes struct{ watch, scan, txn time.Duration }

// verify checks that requests across all shards work after the members have started. The time
// argument is when the members were started. verify returns how long it took from then until every
// shard had accepted a write.
func (r *shardRun) verify(ctx context.Context, started time.Time) (ready time.Duration, took requestTimes, err error) {
	logf("%d shards: members are healthy after %v", r.shards, since(started))
	cli, err := r.Client() // a new client has no reconnection backoff
	if err != nil {
		return 0, took, err
	}
	defer cli.Close()
	if err := r.putEach(ctx, cli, true); err != nil {
		return 0, took, err
	}
	ready = time.Since(started)
	all, err := cli.Get(ctx, shardPrefix, clientv3.WithPrefix())
	if err != nil {
		return 0, took, fmt.Errorf("range over all shards: %w", err)
	}
	took.scan = time.Since(started) - ready
	if len(all.Kvs) != r.shards {
		return 0, took, fmt.Errorf("range over all shards: %d of %d keys", len(all.Kvs), r.shards)
	}
	for i, kv := range all.Kvs {
		if string(kv.Key) != shardKey(i) || string(kv.Value) != fmt.Sprint(i) {
			return 0, took, fmt.Errorf("key %d is %q with the value %q", i, kv.Key, kv.Value)
		}
	}
	if took.watch, err = r.verifyWatch(ctx, cli, all.Header.Revision); err != nil {
		return 0, took, fmt.Errorf("watch over all shards: %w", err)
	}
	took.txn, err = r.verifyTxn(ctx, cli)
	return ready, took, err
}

// verifyTxn writes ten shards in one transaction, and checks that all keys have its revision.
func (r *shardRun) verifyTxn(ctx context.Context, cli *clientv3.Client) (time.Duration, error) {
	var puts []clientv3.Op
	n := min(10, r.shards)
	for i := range n {
		puts = append(puts, clientv3.OpPut(shardKey(i*r.shards/n), "txn"))
	}
	began := time.Now()
	resp, err := cli.Txn(ctx).Then(puts...).Commit()
	if err != nil {
		return 0, fmt.Errorf("transaction over shards: %w", err)
	}
	took := time.Since(began)
	for _, put := range puts {
		got, err := cli.Get(ctx, string(put.KeyBytes()))
		if err != nil {
			return 0, err
		}
		if len(got.Kvs) != 1 || string(got.Kvs[0].Value) != "txn" || got.Kvs[0].ModRevision != resp.Header.Revision {
			return 0, fmt.Errorf("after a transaction at revision %d: %v", resp.Header.Revision, got.Kvs)
		}
	}
	return took, nil
}

// verifyWatch opens a watch over all shards, starting just after the given revision, and then
// writes one key in each shard. It returns the time until all events have arrived.
func (r *shardRun) verifyWatch(ctx context.Context, cli *clientv3.Client, listed int64) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	events := cli.Watch(ctx, shardPrefix, clientv3.WithPrefix(), clientv3.WithRev(listed+1))
	began := time.Now()
	wrote := make(chan error, 1)
	go func() { wrote <- r.putEach(ctx, cli, false) }()
	seen, revision := map[string]bool{}, listed
	for len(seen) < r.shards {
		resp, ok := <-events
		if !ok {
			return 0, fmt.Errorf("it ended after %d events", len(seen))
		}
		if err := resp.Err(); err != nil {
			return 0, fmt.Errorf("after %d events: %w", len(seen), err)
		}
		for _, e := range resp.Events {
			key := string(e.Kv.Key)
			if e.Kv.ModRevision <= revision || seen[key] {
				return 0, fmt.Errorf("%q at revision %d after %d, seen before: %v", key, e.Kv.ModRevision, revision, seen[key])
			}
			seen[key], revision = true, e.Kv.ModRevision
		}
	}
	took := time.Since(began)
	return took, <-wrote
}
