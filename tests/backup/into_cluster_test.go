package backup

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestRestoreIntoRunningCluster stalls a restore with a quota, interrupts it, kills the members and
// resumes it. The cluster must stay closed until it matches the source.
func TestRestoreIntoRunningCluster(t *testing.T) {
	ctx := testcluster.Within(t, testTimeout)
	kvctl, target := testcluster.Kvctl.Path(t), "file://"+t.TempDir()
	command := func(c *cluster.Cluster, args ...string) *exec.Cmd {
		return exec.CommandContext(ctx, kvctl, append(args, "--endpoints", c.Members[0].ClientURL, "--command-timeout", "1m")...)
	}
	must := func(c *cluster.Cluster, args ...string) string {
		out, err := command(c, args...).CombinedOutput()
		require.NoError(t, err, "%s", out)
		return string(out)
	}
	source := testcluster.Start(t, cluster.Options{Members: 1, Args: []string{"--initial-split-keys=k5"}})
	testcluster.AwaitNewestLevel(t, source)
	from := testcluster.Client(t, source)
	lease, err := from.Grant(ctx, 3600)
	require.NoError(t, err)
	write := func() (revision int64) {
		for i := range 30 {
			value := make([]byte, 64<<10)
			rand.Read(value)
			// The open-ended deletions let one revision change a key up to three times.
			ops := []clientv3.Op{
				clientv3.OpPut(fmt.Sprint("k", i%10), string(value)), clientv3.OpPut("leased", "v", clientv3.WithLease(lease.ID)),
				clientv3.OpDelete("z", clientv3.WithFromKey()), clientv3.OpPut("z", "v"), clientv3.OpDelete("z", clientv3.WithFromKey()),
			}
			resp, err := from.Txn(ctx).Then(ops[:4+i%3/2]...).Commit()
			require.NoError(t, err)
			revision = resp.Header.Revision
		}
		return revision
	}
	compacted := write() - 20
	_, err = from.Compact(ctx, compacted)
	require.NoError(t, err)
	must(source, "cluster", "settings", "set", "backup-format", "compressed")
	must(source, "backup", "start", target)
	must(source, "backup", "snapshot")
	write()
	// The restore stalls at this value at the latest, because it exceeds the destination's quota.
	large, err := from.Put(ctx, "k9", string(make([]byte, 1_100_000)))
	require.NoError(t, err)
	last := large.Header.Revision
	restore := []string{"backup", "restore", target, "--into-cluster", "--shard-bytes=1000000"}
	out, err := command(source, restore...).CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "nothing was changed: kvd: the destination has been written to")
	want := describeStore(ctx, t, from, compacted, last)
	testcluster.EnableAuth(t, from, "secret")
	must(source, "backup", "stop", "--user=root:secret")

	c := testcluster.Start(t, cluster.Options{Members: 3, Args: []string{"--quota-backend-bytes=1000000"}})
	to := testcluster.Client(t, c)
	out, err = command(c, restore...).CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "too small")
	interrupt := func(c *cluster.Cluster, flags ...string) {
		to, first := testcluster.Client(t, c), command(c, slices.Concat(restore, flags, []string{"--skip-space-check"})...)
		require.NoError(t, first.Start())
		testcluster.Eventually(t, func(ctx context.Context) error {
			if resp, err := to.AlarmList(ctx); err != nil || len(resp.Alarms) == 0 {
				return fmt.Errorf("the quota is not reached: %w", err)
			}
			return nil
		})
		require.NoError(t, first.Process.Signal(os.Interrupt))
		require.Error(t, first.Wait())
		for _, m := range c.Members {
			require.NoError(t, m.Kill())
			m.SetArgs("--quota-backend-bytes=0")
			require.NoError(t, m.Start())
		}
		for _, m := range c.Members {
			require.NoError(t, m.WaitReady(ctx))
		}
		must(c, "alarm", "disarm")
		for _, m := range c.Members {
			testcluster.Eventually(t, m.Readiness)
			testcluster.Eventually(t, func(ctx context.Context) error {
				if err := m.Health(ctx); err == nil || !strings.Contains(err.Error(), "rejects reads") {
					return fmt.Errorf("/health does not report the restore: %v", err)
				}
				return nil
			})
		}
	}
	interrupt(c, "--bump-revision=0")
	_, err = to.Put(ctx, "k0", "early")
	require.ErrorContains(t, err, "a backup is being restored")
	_, err = to.Get(ctx, "k0", clientv3.WithSerializable())
	require.ErrorContains(t, err, "a backup is being restored")

	require.Contains(t, must(c, restore...), "Resuming")
	require.Contains(t, must(c, append(restore, "--user=root:secret")...), "An earlier run")
	_, err = to.Get(ctx, "k0")
	require.ErrorContains(t, err, "user name is empty")
	to = testcluster.As(t, c, "root", "secret")
	require.Equal(t, want, describeStore(ctx, t, to, compacted, last))
	_, err = to.Revoke(ctx, lease.ID)
	require.NoError(t, err)
	got, err := to.Get(ctx, "leased")
	require.NoError(t, err)
	require.Empty(t, got.Kvs)
	require.Equal(t, last+1, got.Header.Revision)

	// A run that omits the bump of the interrupted run still applies it.
	c = testcluster.Start(t, cluster.Options{Members: 1, Args: []string{"--quota-backend-bytes=1000000"}})
	interrupt(c, "--bump-revision=1000", "--mark-compacted")
	serves := fmt.Sprintf("serves clients at revision %d.", last+1000)
	require.Contains(t, must(c, restore...), serves)
	require.Contains(t, must(c, append(restore, "--user=root:secret")...), serves)
	_, err = testcluster.As(t, c, "root", "secret").Get(ctx, "k0", clientv3.WithRev(last+999))
	require.ErrorContains(t, err, "compacted")
}

// describeStore returns a store's hash and the events after its compaction revision.
func describeStore(ctx context.Context, t *testing.T, c *clientv3.Client, compacted, last int64) (lines []string) {
	hash, err := c.HashKV(ctx, c.Endpoints()[0], 0)
	require.NoError(t, err)
	lines = append(lines, fmt.Sprint(hash.Hash, hash.HashRevision, hash.CompactRevision))
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	events := c.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(compacted+1))
	for reached := compacted; reached < last; {
		resp := <-events
		require.NotEmpty(t, resp.Events, "%v", resp.Err())
		for _, e := range resp.Events {
			reached = e.Kv.ModRevision
			lines = append(lines, fmt.Sprintln(e.Type, string(e.Kv.Key), reached, e.Kv.Version, e.Kv.Lease))
		}
	}
	return lines
}
