package e2e

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// readMetricNames reads a file with one metric name per line.
func readMetricNames(t *testing.T, path string) []string {
	t.Helper()
	file, err := os.Open(path)
	require.NoError(t, err)
	defer file.Close()
	var all []string
	for lines := bufio.NewScanner(file); lines.Scan(); {
		if name := strings.TrimSpace(lines.Text()); name != "" && !strings.HasPrefix(name, "#") {
			all = append(all, name)
		}
	}
	if len(all) < 15 {
		t.Fatalf("%s holds only %d names", path, len(all))
	}
	return all
}

// hasNonZeroSeries reports whether any series of a family is non-zero.
func hasNonZeroSeries(f *dto.MetricFamily) bool {
	return slices.ContainsFunc(f.GetMetric(), func(m *dto.Metric) bool {
		return m.GetCounter().GetValue()+m.GetGauge().GetValue()+float64(m.GetHistogram().GetSampleCount()) > 0
	})
}

func TestOwnMethodsHaveSeriesOnlyOnceCalled(t *testing.T) {
	c := testcluster.Start(t, cluster.Options{Members: 1})
	ctx := testcluster.Context(t)
	exported := func(service string) bool {
		families, err := c.Members[0].Metrics(ctx)
		require.NoError(t, err)
		return slices.ContainsFunc(families["grpc_server_handled_total"].GetMetric(), func(m *dto.Metric) bool {
			return slices.ContainsFunc(m.Label, func(l *dto.LabelPair) bool { return l.GetValue() == service })
		})
	}
	require.True(t, exported("v3electionpb.Election"))
	require.False(t, exported("kvdpb.StandbyAdmin"))
	_, err := kvdpb.NewStandbyAdminClient(testcluster.Client(t, c).ActiveConnection()).Status(ctx, &kvdpb.StandbyStatusRequest{})
	require.NoError(t, err)
	require.True(t, exported("kvdpb.StandbyAdmin"))
}

// TestMetricsOfEtcdDashboardAreExported checks that kvd exports every metric that etcd's dashboard
// reads, with non-zero values where there is activity.
func TestMetricsOfEtcdDashboardAreExported(t *testing.T) {
	c := testcluster.Start(t, cluster.Options{Members: 3, Args: []string{"--metrics=extensive"}})
	cli := testcluster.Client(t, c, c.Members[0])
	ctx := testcluster.Context(t)
	watched := cli.Watch(ctx, "k", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	<-watched
	for i := range 50 {
		_, err := cli.Put(ctx, fmt.Sprint("k", i), strings.Repeat("v", 100))
		require.NoError(t, err)
	}
	_, err := cli.Delete(ctx, "k0")
	require.NoError(t, err)
	for _, m := range c.Members {
		_, err := testcluster.Client(t, c, m).Get(ctx, "k1")
		require.NoError(t, err)
	}

	asserted, panels := readMetricNames(t, "testdata/etcd-metrics.txt"), readMetricNames(t, "testdata/mixin-metrics.txt")
	// These metrics are zero in a healthy cluster.
	quiet := []string{"etcd_server_proposals_failed_total", "etcd_server_proposals_pending", "etcd_network_peer_sent_failures_total"}
	for _, m := range c.Members {
		var missing, dead []string
		testcluster.Eventually(t, func(ctx context.Context) error {
			families, err := m.Metrics(ctx)
			if err != nil {
				return err
			}
			missing, dead = nil, nil
			for _, name := range asserted {
				if families[name] == nil {
					missing = append(missing, name)
				}
			}
			for _, name := range panels {
				f := families[strings.TrimSuffix(name, "_bucket")]
				switch {
				case f == nil:
					missing = append(missing, name)
				case !slices.Contains(quiet, name) && !hasNonZeroSeries(f):
					dead = append(dead, name)
				}
			}
			if len(missing)+len(dead) > 0 {
				return fmt.Errorf("%s: missing %v, without data %v", m.Name, missing, dead)
			}
			return nil
		})
	}
	if !binaries.kvd {
		return
	}
	families, err := c.Members[0].Metrics(ctx)
	require.NoError(t, err)
	for _, name := range []string{"etcd_mvcc_put_total", "etcd_mvcc_delete_total", "etcd_debugging_mvcc_events_total", "etcd_debugging_mvcc_watcher_total",
		"kvd_shards", "kvd_sequencer_epoch", "kvd_replicas", "kvd_raft_entries_applied_total", "kvd_peer_rtt_seconds"} {
		if f := families[name]; f == nil || !hasNonZeroSeries(f) {
			t.Errorf("%s has no data: %v", name, f)
		}
	}
	page, err := os.ReadFile("../../docs/monitoring.md")
	require.NoError(t, err)
	for name := range families {
		if (strings.HasPrefix(name, "kvd_") || strings.HasPrefix(name, "etcd_")) && !strings.Contains(string(page), "`"+name+"`") {
			t.Errorf("docs/monitoring.md does not mention %s", name)
		}
	}
}

// TestNormalOperationLogsNoErrors checks that startup, writes, a split, a restart and shutdown log
// nothing at the error level or above.
func TestNormalOperationLogsNoErrors(t *testing.T) {
	c := testcluster.Start(t, cluster.Options{Members: 3})
	cli := testcluster.Client(t, c, c.Members[0])
	ctx := testcluster.Context(t)
	for i := range 20 {
		_, err := cli.Put(ctx, fmt.Sprint("k", i), "v")
		require.NoError(t, err)
	}
	if binaries.kvd {
		if out, err := run(t, binaries.kvctl, "--endpoints="+c.Endpoints()[0], "shard", "split", "k5"); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
	}
	// The restart transfers the member's shards to other owners.
	require.NoError(t, c.Members[0].Restart(ctx))
	testcluster.Eventually(t, func(ctx context.Context) error {
		_, err := testcluster.Client(t, c, c.Members[1]).Put(ctx, "k9", "w")
		return err
	})
	require.NoError(t, c.StopAll(ctx))
	for _, m := range c.Members {
		for _, line := range strings.Split(m.Log(), "\n") {
			for _, level := range []string{"error", "dpanic", "panic", "fatal"} {
				if strings.Contains(line, `"level":"`+level+`"`) {
					t.Errorf("%s logged: %s", m.Name, line)
				}
			}
		}
	}
}
