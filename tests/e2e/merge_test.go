package e2e

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// merges is the number of merges in TestShardMergesUnderLoadCauseNoClientErrors:
//
//	go test ./tests/e2e -run TestShardMergesUnderLoadCauseNoClientErrors -args -merges=50
var merges = flag.Int("merges", 6, "merges under load")

// TestShardMergesUnderLoadCauseNoClientErrors splits and merges shards repeatedly. Writes, reads,
// counts, cross-shard transactions, watches and leases may be delayed but must not fail, and reads
// at old revisions must return the same data as before.
func TestShardMergesUnderLoadCauseNoClientErrors(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 3})
	e.putSteadyKeys(t, strings.Repeat("x", 100))
	old := e.revision(t)

	// This lease has keys on both sides of the splits below, and is kept alive throughout the test.
	lease, err := e.cli.Grant(t.Context(), 60)
	require.NoError(t, err)
	alive, err := e.cli.KeepAlive(t.Context(), lease.ID)
	require.NoError(t, err)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for range alive {
		}
	}()
	for _, key := range []string{"lease/a", "steady/leased", "zz/leased"} {
		_, err := e.cli.Put(t.Context(), key, "v", clientv3.WithLease(lease.ID))
		require.NoError(t, err)
	}

	steady, finish := e.startSteady(t, load.SteadyOptions{Writers: 4, Pairs: true})
	timeutil.Sleep(t.Context(), time.Second)
	steady.Phase(fmt.Sprint(*merges, " splits and merges"))
	for i := range *merges {
		key := load.Key(100 + i*137%800)
		e.split(t, key)
		e.merge(t, e.shardAtBoundary(t, key, -1))
		if n := len(e.shards(t)); n != 1 {
			t.Fatalf("after merge %d there are %d shards", i, n)
		}
	}
	steady.Phase("merges of three shards")

	// Merge three shards into one, first starting from the left and then from the right.
	e.split(t, load.Key(300), load.Key(600))
	e.merge(t, e.shards(t)[0].ID)
	e.merge(t, e.shards(t)[0].ID)
	e.split(t, load.Key(300), load.Key(600))
	e.merge(t, e.shards(t)[1].ID)
	e.merge(t, e.shards(t)[0].ID)

	finish()

	// A read at the revision from before the splits and merges must return the original data.
	got := e.get(t, load.Prefix, clientv3.WithPrefix(), clientv3.WithRev(old))
	if got.Count != load.Keys || string(got.Kvs[7].Value) != strings.Repeat("x", 100) {
		t.Errorf("at revision %d there were %d keys, now %d", old, load.Keys, got.Count)
	}
	ctx := testcluster.Context(t)
	events, last := 0, int64(0)
	for resp := range e.cli.Watch(ctx, load.Prefix, clientv3.WithPrefix(), clientv3.WithRev(old-load.Keys+1)) {
		if resp.Err() != nil {
			t.Fatal(resp.Err())
		}
		for _, ev := range resp.Events {
			if ev.Kv.ModRevision <= last {
				t.Fatalf("revision %d after %d", ev.Kv.ModRevision, last)
			}
			last = ev.Kv.ModRevision
			if last <= old {
				events++
			}
		}
		if last > old {
			break
		}
	}
	if events != load.Keys {
		t.Errorf("%d events up to revision %d, want %d", events, old, load.Keys)
	}

	// The lease is alive with all its keys, and revoking it deletes them.
	select {
	case <-ended:
		t.Error("the lease was not kept alive")
	default:
	}
	ttl, err := e.cli.TimeToLive(t.Context(), lease.ID, clientv3.WithAttachedKeys())
	if err != nil || ttl.TTL < 1 || len(ttl.Keys) != 3 {
		t.Errorf("the lease after the merges: %+v, %v", ttl, err)
	}
	_, err = e.cli.Revoke(t.Context(), lease.ID)
	require.NoError(t, err)
	for _, key := range []string{"lease/a", "steady/leased", "zz/leased"} {
		if e.get(t, key).Count != 0 {
			t.Errorf("%s outlived its lease", key)
		}
	}

	e.refused(t, "it has no right neighbor", "shard", "merge", fmt.Sprint(e.shards(t)[0].ID))
	e.refused(t, "no shard 999", "shard", "merge", "999")
	e.split(t, load.Key(500))
	e.refused(t, "is shard", "shard", "merge", fmt.Sprint(e.shards(t)[0].ID), "999")
	e.refused(t, "has no operation in progress", "shard", "cancel", fmt.Sprint(e.shards(t)[0].ID))
}

// merge merges a shard with its right neighbor. It retries if a split has not finished on every
// member, if the merge was aborted because it would have blocked requests for too long, or if kvctl
// timed out.
func (e *env) merge(t *testing.T, left uint64) {
	t.Helper()
	all := e.shards(t)
	i := slices.IndexFunc(all, func(s cluster.Shard) bool { return s.ID == left })
	if i < 0 || i+1 == len(all) {
		t.Fatalf("shard %d has no right neighbour: %+v", left, all)
	}
	right := all[i+1].ID
	testcluster.EventuallyWithin(t, 3*time.Minute, func(context.Context) error {
		out, err := e.kvctl(t, "shard", "merge", fmt.Sprint(left), fmt.Sprint(right))
		gone := !slices.ContainsFunc(e.shards(t), func(s cluster.Shard) bool { return s.ID == right })
		switch {
		case err == nil && (!gone || !strings.Contains(out, fmt.Sprint(left))):
			t.Fatalf("shard %d was merged into shard %d, it is said, and gone is %v:\n%s", right, left, gone, out)
		case !gone:
			return fmt.Errorf("shard %d was not merged into shard %d: %w\n%s", right, left, err, out)
		}
		return nil
	})
}

// shardAtBoundary returns the ID of the shard that ends at key if side is negative, and otherwise
// of the shard that starts there.
func (e *env) shardAtBoundary(t *testing.T, key string, side int) uint64 {
	t.Helper()
	all := e.shards(t)
	for i := range all[1:] {
		if all[i+1].Start == key {
			if side < 0 {
				return all[i].ID
			}
			return all[i+1].ID
		}
	}
	t.Fatalf("no shard begins at %s: %+v", key, all)
	return 0
}
