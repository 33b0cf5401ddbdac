package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// keysOnlyValueBytes is the value size in the keys-only benchmark, whose requests do not need
	// to read the values.
	keysOnlyValueBytes = 12_000
	// Each round deletes 1/deletedShare of the keys, and revokes a lease to which 1/leasedShare of
	// the keys are attached.
	deletedShare = 5
	leasedShare  = 50
	leasedPrefix = "leased/"
	// expiryTTL is the shortest TTL that etcd grants, in seconds.
	expiryTTL = 2
	// listRepeats is how often the keys-only range request is repeated in each measurement. It is
	// repeated because its latency varies by a factor of two, in both etcd and kvd.
	listRepeats = 9
)

// keysOnlySample holds the latencies of one system in one round.
type keysOnlySample struct {
	list, count, compare, remove, revoke, expiry time.Duration
}

// measureKeysOnly fills the stores with large values, and measures the requests that do not need to
// read those values, such as keys-only ranges and counts.
func measureKeysOnly(ctx context.Context, o *options, r *report, members int) error {
	big := *o
	// Overwrite the keys, to show whether old versions slow down these requests.
	big.load.valueBytes, big.load.values, big.load.versions = keysOnlyValueBytes, objects(keysOnlyValueBytes), max(2, o.load.versions)
	big.systems = o.stores()
	systems, err := startAll(ctx, &big, members)
	if err != nil {
		return err
	}
	defer closeAll(systems)
	return runKeysOnly(ctx, &big, r, systems)
}

// runKeysOnly runs the keys-only benchmark on systems that are already running. It measures the
// requests that do not need to read values, such as keys-only ranges and counts.
func runKeysOnly(ctx context.Context, o *options, r *report, systems []*system) error {
	columns := []column[keysOnlySample]{
		{"keys-only, ms", func(s keysOnlySample) float64 { return milliseconds(s.list) }, true},
		{"count, ms", func(s keysOnlySample) float64 { return milliseconds(s.count) }, true},
		{"compare, ms", func(s keysOnlySample) float64 { return milliseconds(s.compare) }, true},
		{"delete, ms", func(s keysOnlySample) float64 { return milliseconds(s.remove) }, true},
		{"revoke, ms", func(s keysOnlySample) float64 { return milliseconds(s.revoke) }, true},
		{"expiry, ms", func(s keysOnlySample) float64 { return milliseconds(s.expiry) }, true},
	}
	took, err := sampleRounds(ctx, o, systems, columns, func(_ int, s *system) (keysOnlySample, error) { return s.keysOnly(ctx, o.load) })
	if err != nil {
		return err
	}
	keys := o.load.keys
	title := fmt.Sprintf("%d keys with values of %d bytes on %d members: a keys-only range, a count and a compare over all keys, "+
		"a range delete of %d keys, the revocation of a lease with %d keys, and how late such a lease expires; medians of %d.",
		keys, o.load.valueBytes, systems[0].members(), keys/deletedShare, keys/leasedShare, len(took[0]))
	addTable(r, title, systems, took, columns)
	return nil
}

// keysOnly times each request of the keys-only benchmark on one system, and then rewrites the keys
// that it deleted.
func (s *system) keysOnly(ctx context.Context, cfg loadConfig) (out keysOnlySample, err error) {
	cli, err := s.cluster.Client(s.cluster.Members[0])
	if err != nil {
		return out, err
	}
	defer cli.Close()
	if out.expiry, err = expiryDelay(ctx, cli, cfg); err != nil {
		return out, fmt.Errorf("lease expiry: %w", err)
	}
	lease, err := leaseWithKeys(ctx, cli, cfg, 3600)
	if err != nil {
		return out, err
	}
	if err := s.settle(ctx); err != nil {
		return out, err
	}
	deleted, all := cfg.keys/deletedShare, clientv3.WithRange(string(benchKey(cfg.keys)))
	for _, step := range []struct {
		name    string
		took    *time.Duration
		repeats int
		op      clientv3.Op
		ok      func(clientv3.OpResponse) bool
	}{
		{"keys-only range", &out.list, listRepeats, clientv3.OpGet(keyPrefix, all, clientv3.WithKeysOnly()),
			func(r clientv3.OpResponse) bool { return len(r.Get().Kvs) == cfg.keys }},
		{"count", &out.count, 1, clientv3.OpGet(keyPrefix, all, clientv3.WithCountOnly()),
			func(r clientv3.OpResponse) bool { return r.Get().Count == int64(cfg.keys) }},
		{"compare", &out.compare, 1, clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version(keyPrefix), ">", 0).WithPrefix()}, nil, nil),
			func(r clientv3.OpResponse) bool { return r.Txn().Succeeded }},
		{"range delete", &out.remove, 1, clientv3.OpDelete(string(benchKey(0)), clientv3.WithRange(string(benchKey(deleted)))),
			func(r clientv3.OpResponse) bool { return r.Del().Deleted == int64(deleted) }},
	} {
		times := make([]time.Duration, step.repeats)
		for i := range times {
			began := time.Now()
			resp, err := cli.Do(ctx, step.op)
			times[i] = time.Since(began)
			if err != nil {
				return out, fmt.Errorf("%s: %w", step.name, err)
			}
			if !step.ok(resp) {
				return out, fmt.Errorf("%s: wrong result", step.name)
			}
		}
		*step.took = median(times)
	}
	began := time.Now()
	if _, err := cli.Revoke(ctx, lease); err != nil {
		return out, fmt.Errorf("revoke: %w", err)
	}
	out.revoke = time.Since(began)
	cfg.keys, cfg.versions = deleted, 1
	return out, s.preload(ctx, cfg)
}

// leaseWithKeys grants a lease and attaches keys with large values to it, while it keeps the lease
// alive.
func leaseWithKeys(ctx context.Context, cli *clientv3.Client, cfg loadConfig, ttl int64) (clientv3.LeaseID, error) {
	lease, err := cli.Grant(ctx, ttl)
	if err != nil {
		return 0, err
	}
	var ops []clientv3.Op
	for i := range cfg.keys / leasedShare {
		ops = append(ops, clientv3.OpPut(fmt.Sprint(leasedPrefix, i), string(cfg.values[i%len(cfg.values)]), clientv3.WithLease(lease.ID)))
	}
	for batch := range slices.Chunk(ops, bulkBytes/(2*keysOnlyValueBytes)) {
		if _, err := cli.Txn(ctx).Then(batch...).Commit(); err != nil {
			return 0, err
		}
		if _, err := cli.KeepAliveOnce(ctx, lease.ID); err != nil {
			return 0, err
		}
	}
	return lease.ID, nil
}

// expiryDelay measures the time from the end of a lease's TTL until a watcher sees its keys
// deleted.
func expiryDelay(ctx context.Context, cli *clientv3.Client, cfg loadConfig) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	deletes := cli.Watch(ctx, leasedPrefix, clientv3.WithPrefix(), clientv3.WithFilterPut())
	lease, err := leaseWithKeys(ctx, cli, cfg, expiryTTL)
	if err != nil {
		return 0, err
	}
	renewed := time.Now()
	resp, err := cli.KeepAliveOnce(ctx, lease)
	if err != nil {
		return 0, err
	}
	if first := <-deletes; len(first.Events) == 0 {
		return 0, errors.Join(errors.New("the watch ended"), first.Err())
	}
	return time.Since(renewed) - time.Duration(resp.TTL)*time.Second, nil
}
