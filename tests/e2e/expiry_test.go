package e2e

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/expiry"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestLeasesRenewWithoutRaftWritesAndExpireOnTimeInBulk checks that keep-alives cause no Raft
// writes, and that when many leases expire at once, none expires early and the last is not very
// late. `make bench-leases` measures the effect on other writes.
func TestLeasesRenewWithoutRaftWritesAndExpireOnTimeInBulk(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Members: 3, Args: noFsync("--initial-split-keys=expiry/lease/000250,expiry/writer/")})
	cli := testcluster.Client(t, c)
	t.Run("KeepAlivesAreNotWritten", func(t *testing.T) { testKeepAlivesAreNotWritten(t, c, cli) })
	t.Run("EndAtOnce", func(t *testing.T) {
		const leases = 500
		r, err := expiry.Run(testcluster.Within(t, 2*time.Minute), cli, expiry.Options{
			Leases: leases, TTL: 12, Writers: 2, Pace: 20 * time.Millisecond, Quiet: 100 * time.Millisecond,
		})
		require.NoError(t, err)
		t.Log(r)
		if r.Early > 0 {
			t.Errorf("%d of %d leases ended early", r.Early, leases)
		}
		// The one-minute limit allows for a busy machine. `make bench-leases` enforces a tighter
		// limit.
		if late := r.LastLate(); late > time.Minute {
			t.Errorf("the last lease ended %v late", late)
		}
		if len(r.Storm) == 0 {
			t.Error("nothing was written while leases ended")
		}
	})
}

func testKeepAlivesAreNotWritten(t *testing.T, c *cluster.Cluster, cli *clientv3.Client) {
	const leases, rounds = 100, 20
	ctx := testcluster.Within(t, 2*time.Minute)
	ids := make([]clientv3.LeaseID, leases)
	for i := range ids {
		// A lease is checkpointed after an eighth of its TTL without renewal, which is longer than
		// this test.
		g, err := cli.Grant(ctx, 3600)
		require.NoError(t, err)
		ids[i] = g.ID
	}
	proposals := func() float64 { return testcluster.Metric(t, "kvd_raft_proposals_total", c.Members...) }
	before := proposals()
	var wg sync.WaitGroup
	for _, id := range ids {
		wg.Go(func() {
			for range rounds {
				if _, err := cli.KeepAliveOnce(ctx, id); err != nil {
					t.Errorf("keep-alive: %v", err)
					return
				}
			}
		})
	}
	wg.Wait()
	// Allow a few proposals for the members' background work.
	if wrote := proposals() - before; wrote > leases*rounds/20 {
		t.Errorf("%d keep-alives cost %.0f proposals", leases*rounds, wrote)
	}
	for _, id := range ids {
		_, err := cli.Revoke(ctx, id)
		require.NoError(t, err)
	}
	if wrote := proposals() - before; wrote < 1 {
		t.Errorf("revoking %d leases shows as %.0f proposals: the metric does not count", leases, wrote)
	}
}
