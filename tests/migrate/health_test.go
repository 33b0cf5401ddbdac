package migrate

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
)

func clusterStatus(ctx context.Context, client *clientv3.Client) *kvdpb.StatusResponse {
	return must(kvdpb.NewShardAdminClient(client.ActiveConnection()).Status(ctx, &kvdpb.StatusRequest{}))
}

func gauge(ctx context.Context, t *testing.T, c *cluster.Cluster, name string) float64 {
	t.Helper()
	family := must(c.Members[0].Metrics(ctx))[name]
	require.Len(t, family.GetMetric(), 1, name)
	return family.Metric[0].GetGauge().GetValue()
}

// TestStandbyReportsDivergenceIfSourceLosesWrites restarts the source from an older copy of its
// data directory.
func TestStandbyReportsDivergenceIfSourceLosesWrites(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	from, to, member := connect(t, old.Endpoints()...), connect(t, fresh.Endpoints()...), old.Members[0]
	put := func(value string, times int) (revision int64) {
		for range times {
			revision = must(from.Put(ctx, "k", value)).Header.Revision
		}
		return revision
	}
	put("kept", 1)
	image := filepath.Join(t.TempDir(), "image")
	require.NoError(t, member.Stop(ctx))
	require.NoError(t, os.CopyFS(image, os.DirFS(member.DataDir)))
	require.NoError(t, member.Restart(ctx))
	lost := put("lost", 5)
	running := carry(ctx, t, from, to)
	waitFor(ctx, t, "the standby has the writes", func() bool { return reached(ctx, to) == lost })
	require.NoError(t, member.Stop(ctx))
	require.NoError(t, os.RemoveAll(member.DataDir))
	require.NoError(t, os.CopyFS(member.DataDir, os.DirFS(image)))
	require.NoError(t, member.Restart(ctx))

	err := <-running.ended
	running.ended <- err
	require.ErrorContains(t, err, "the source has lost writes")
	problems := clusterStatus(ctx, to).Problems
	require.Len(t, problems, 1)
	require.Equal(t, kvdpb.Problem_STANDBY_DIVERGED, problems[0].Kind)
	require.EqualValues(t, 1, gauge(ctx, t, fresh, "kvd_standby_diverged"))
	m := newMover(ctx, t, old, fresh)
	require.Contains(t, m.run("status"), "it has lost writes")
	require.Contains(t, m.refused("verify", "--once"), "with a new cluster")
	other := newMover(ctx, t, fresh, fresh).run("status")
	require.Contains(t, other, "not to the source", "the revision of another cluster proves nothing")

	// Write to the source until it has reused the lost revision numbers and is ahead of the
	// standby. The divergence must still be detected.
	put("other", 10)
	var difference *migrateclient.Difference
	require.ErrorAs(t, open(t, from, to).Run(ctx), &difference)
	require.Equal(t, lost, reached(ctx, to))
}

// TestStandbyReportsDivergenceIfCompactedSourceLostWrites simulates a source that was restored with
// --bump-revision and --mark-compacted. The source has lost writes, but its revision is ahead of
// the standby's and it has no history to compare.
func TestStandbyReportsDivergenceIfCompactedSourceLostWrites(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	from, to, member := connect(t, old.Endpoints()...), connect(t, fresh.Endpoints()...), old.Members[0]
	put := func(key, value string) int64 { return must(from.Put(ctx, key, value)).Header.Revision }
	compactAhead := func(times int) (revision int64) {
		for range times {
			revision = put("busy", "v")
		}
		must(from.Compact(ctx, revision))
		return revision
	}
	followTo := func(revision int64) {
		running, stop := context.WithCancel(ctx)
		defer stop()
		replicator, ended := open(t, from, to), make(chan error, 1)
		go func() { ended <- replicator.Run(running) }()
		waitFor(ctx, t, "the standby has the writes", func() bool { return len(ended) > 0 || reached(ctx, to) == revision })
		stop()
		require.ErrorIs(t, <-ended, context.Canceled)
	}
	put("busy", "v")
	put("deleted", "v")
	followTo(put("k", "kept"))
	// Writes and a compaction while replication is stopped must not be reported as divergence.
	must(from.Delete(ctx, "deleted"))
	followTo(compactAhead(3))

	image := filepath.Join(t.TempDir(), "image")
	require.NoError(t, member.Stop(ctx))
	require.NoError(t, os.CopyFS(image, os.DirFS(member.DataDir)))
	require.NoError(t, member.Restart(ctx))
	lost := put("k", "lost")
	followTo(lost)
	require.NoError(t, member.Stop(ctx))
	require.NoError(t, os.RemoveAll(member.DataDir))
	require.NoError(t, os.CopyFS(member.DataDir, os.DirFS(image)))
	require.NoError(t, member.Restart(ctx))
	compactAhead(250) // more revisions than the check of recent changes looks back

	running := carry(ctx, t, from, to)
	waitFor(ctx, t, "the replicator stops or copies", func() bool { return len(running.ended) > 0 || reached(ctx, to) > lost })
	require.Equal(t, lost, reached(ctx, to), "the standby may have the only copy of the lost writes")
	err := <-running.ended
	running.ended <- err
	require.ErrorContains(t, err, `key "k" differs`)
	require.Equal(t, kvdpb.Problem_STANDBY_DIVERGED, clusterStatus(ctx, to).Problems[0].Kind)
}

func TestStandbyReportsIncompleteInitialCopy(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	to := connect(t, fresh.Endpoints()...)
	admin := kvdpb.NewStandbyAdminClient(to.ActiveConnection())
	session := must(admin.Follow(ctx, &kvdpb.StandbyFollow{Source: 7, Name: "old"})).Standby.Session
	save := exec.CommandContext(ctx, binaries.kvctl, "--endpoints", fresh.Endpoints()[0], "snapshot", "save", "--allow-partial", t.TempDir())
	require.Contains(t, string(must(save.CombinedOutput())), "copy is incomplete", "a readable copy is saved on request")
	must(admin.Copy(ctx, &kvdpb.StandbyCopyRequest{Session: session, Exact: 100}))

	_, err := fresh.Kvctl(ctx, binaries.kvctl, "snapshot", "save", filepath.Join(t.TempDir(), "half.db"))
	require.ErrorContains(t, err, "is incomplete")
	warnings := clusterStatus(ctx, to).Warnings
	require.Len(t, warnings, 1)
	require.Contains(t, warnings[0].What, "incomplete")
	require.EqualValues(t, 1, gauge(ctx, t, fresh, "kvd_standby_copying"))

	must(admin.Tell(ctx, &kvdpb.StandbyTellRequest{Session: session, Progress: &kvdpb.StandbyProgress{
		Phase: string(migrateclient.Lagging), ElapsedMs: 90_000,
	}}))
	require.GreaterOrEqual(t, gauge(ctx, t, fresh, "kvd_standby_lag_seconds"), 90.0)
	require.Equal(t, kvdpb.Problem_STANDBY_BEHIND, clusterStatus(ctx, to).Problems[0].Kind)
}

func TestMigrateCheckReportsLowQuotaAndOversizedValues(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd, Args: []string{"--backend-batch-limit=1"}})
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd, Args: []string{"--max-request-bytes=100000", "--quota-backend-bytes=500000"}})
	must(connect(t, old.Endpoints()...).Put(ctx, "large", strings.Repeat("v", 1_000_000)))
	m := newMover(ctx, t, old, fresh)
	out := m.refused("check")
	require.Contains(t, out, "raise --quota-backend-bytes")
	require.Contains(t, out, "the source has a value of 1.0 MB")
	require.Contains(t, m.refused("start"), "--max-request-bytes")
}
