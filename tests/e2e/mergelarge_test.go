package e2e

import (
	"context"
	"flag"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// These flags set the size of TestMergeLarge:
//
//	go test ./tests/e2e -run TestMergeLarge -v -args -merge-mib=60 -merge-leases=5000
var (
	mergeMiB    = flag.Int("merge-mib", 4, "MiB of values in the shard that TestMergeLarge merges away")
	mergeLeases = flag.Int("merge-leases", 300, "leases with a key in that shard")
)

// TestMergeLarge merges a shard with much data and many leases under load. All data must survive,
// client requests may be delayed but must not fail, and revoking a lease must still delete its
// keys.
func TestMergeLarge(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 3})
	e.split(t, "large/")
	const valueBytes = 64 << 10
	values := *mergeMiB << 20 / valueBytes
	inParallel(t, values, func(ctx context.Context, i int) error {
		_, err := e.cli.Put(ctx, fmt.Sprintf("large/data/%05d", i), noise(valueBytes+i))
		return err
	})
	leases := make([]clientv3.LeaseID, *mergeLeases)
	inParallel(t, len(leases), func(ctx context.Context, i int) error {
		lease, err := e.cli.Grant(ctx, 3600)
		if err != nil {
			return err
		}
		leases[i] = lease.ID
		_, err = e.cli.Put(ctx, fmt.Sprintf("large/lease/%05d", i), "v", clientv3.WithLease(lease.ID))
		return err
	})

	steady, finish := e.startSteady(t, load.SteadyOptions{Writers: 2})
	timeutil.Sleep(t.Context(), time.Second)
	steady.Phase("merge")
	began := time.Now()
	e.merge(t, e.shardAtBoundary(t, "large/", -1))
	t.Logf("%d MiB and %d leases merged in %v", *mergeMiB, len(leases), time.Since(began).Round(time.Millisecond))
	finish()

	if n := e.count(t, "large/data/"); n != values {
		t.Errorf("%d values after the merge, want %d", n, values)
	}
	for i := 0; i < values; i += 1 + values/10 {
		key := fmt.Sprintf("large/data/%05d", i)
		if got := e.get(t, key); got.Count != 1 || string(got.Kvs[0].Value) != noise(valueBytes+i) {
			t.Errorf("%s is not what it was", key)
		}
	}
	all, err := e.cli.Leases(testcluster.Within(t, 20*time.Second))
	require.NoError(t, err)
	if len(all.Leases) != len(leases) {
		t.Errorf("%d leases after the merge, want %d", len(all.Leases), len(leases))
	}
	revoked := len(leases) / 10
	inParallel(t, revoked, func(ctx context.Context, i int) error {
		_, err := e.cli.Revoke(ctx, leases[i])
		return err
	})
	if n := e.count(t, "large/lease/"); n != len(leases)-revoked {
		t.Errorf("%d keys of leases, want %d of %d", n, len(leases)-revoked, len(leases))
	}
}

// inParallel calls f for each number below n, several at a time.
func inParallel(t *testing.T, n int, f func(ctx context.Context, i int) error) {
	t.Helper()
	require.NoError(t, load.Each(testcluster.Within(t, 5*time.Minute), n, 16, f))
}
