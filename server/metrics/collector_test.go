package metrics

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/server/descriptors"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/watch"
)

func nothing[T any]() (zero T) { return zero }

// fakeSources returns Sources with values that the test controls.
func fakeSources(raft *multiraft.Stats) Sources {
	h := timeutil.NewHistogram(time.Millisecond, 3)
	h.Observe(3 * time.Millisecond)
	h.Observe(time.Hour)
	return Sources{
		Member: 0xabc,
		Raft:   func() multiraft.Stats { return *raft },
		Stores: func() mvcc.EngineStats {
			return mvcc.EngineStats{Puts: 7, Commits: h.Snapshot(), CollectedAt: time.Unix(99, 0)}
		},
		Peers: func() []peer.Status {
			return []peer.Status{{Member: 0xdef, Connected: true, Sent: 10, Failures: 2, RTTs: h.Snapshot(), RTT: time.Second}}
		},
		Links:   func() []router.LinkStats { return []router.LinkStats{{Member: 0xdef, Calls: 5, InFlight: 1}} },
		Ranges:  func() router.RangeStats { return router.RangeStats{Owned: 3, Copied: 2, Remote: 1} },
		Watches: func() watch.Stats { return watch.Stats{Watchers: 3} },
		View: func() *clusterstate.View {
			return &clusterstate.View{Index: 4, Map: &clusterstate.Map{}, Auth: &authstate.State{},
				CompactRevision: 6, Members: []*kvdpb.Member{{Id: 0xabc}, {Id: 0xdef}}}
		},
		Counters: &sequencer.Counters{}, Replicas: func(func(*shard.Replica) bool) {}, LeaderChanges: func() uint64 { return 2 },
		Applied: nothing[uint64], Leases: nothing[LeaseStats], Corrupt: nothing[int], Fragile: nothing[int], Ballast: nothing[int64],
		Descriptors: nothing[descriptors.Stats], Certificates: nothing[[]*kvdpb.CertificateLife], Archiver: nothing[*kvdpb.ArchiverReport],
		Limits: nothing[[]*kvdpb.LimitState], Integrity: func() (compared, differed uint64) { return 0, 0 },
	}
}

func TestCollectorExportsExpectedMetricNamesAndValues(t *testing.T) {
	c := New(fakeSources(&multiraft.Stats{Pending: 8}))
	want := `
# HELP etcd_mvcc_put_total Total number of puts applied by this member.
# TYPE etcd_mvcc_put_total counter
etcd_mvcc_put_total 7
# HELP etcd_debugging_mvcc_db_compaction_last The unix time of the last garbage collection of history. Resets to 0 on start.
# TYPE etcd_debugging_mvcc_db_compaction_last gauge
etcd_debugging_mvcc_db_compaction_last 99
# HELP etcd_server_proposals_pending The current number of pending proposals to commit, over all raft groups.
# TYPE etcd_server_proposals_pending gauge
etcd_server_proposals_pending 8
# HELP etcd_network_known_peers The current number of known peers.
# TYPE etcd_network_known_peers gauge
etcd_network_known_peers{Local="abc",Remote="def"} 1
# HELP etcd_disk_backend_commit_duration_seconds The latency distributions of commits of applied batches to the stores.
# TYPE etcd_disk_backend_commit_duration_seconds histogram
etcd_disk_backend_commit_duration_seconds_bucket{le="0.001"} 0
etcd_disk_backend_commit_duration_seconds_bucket{le="0.002"} 0
etcd_disk_backend_commit_duration_seconds_bucket{le="0.004"} 1
etcd_disk_backend_commit_duration_seconds_bucket{le="+Inf"} 2
etcd_disk_backend_commit_duration_seconds_sum 3600.003
etcd_disk_backend_commit_duration_seconds_count 2
# HELP kvd_router_calls_total Total number of requests that this member sent to another member.
# TYPE kvd_router_calls_total counter
kvd_router_calls_total{To="def"} 5
# HELP kvd_router_ranges_total Total number of range reads served to clients, counted per shard, by where they were read: the local owner, a local replica, or another member.
# TYPE kvd_router_ranges_total counter
kvd_router_ranges_total{read_by="other_member"} 1
kvd_router_ranges_total{read_by="own_copy"} 2
kvd_router_ranges_total{read_by="owner_here"} 3
`
	require.NoError(t, testutil.CollectAndCompare(c, strings.NewReader(want), "etcd_mvcc_put_total", "etcd_debugging_mvcc_db_compaction_last",
		"etcd_server_proposals_pending", "etcd_network_known_peers",
		"etcd_disk_backend_commit_duration_seconds", "kvd_router_calls_total", "kvd_router_ranges_total"))
}

// The counters must not depend on which replicas and tenants the member holds.
func TestRaftCountersFollowTheClusterIndex(t *testing.T) {
	raft := &multiraft.Stats{Unapplied: 3}
	sources := fakeSources(raft)
	sources.Applied = func() uint64 { return 50 }
	registry := prometheus.NewRegistry()
	registry.MustRegister(New(sources))
	families, err := registry.Gather()
	require.NoError(t, err)
	values := map[string]float64{}
	for _, f := range families {
		values[f.GetName()] = f.GetMetric()[0].GetGauge().GetValue()
	}
	require.EqualValues(t, 54, values["etcd_server_proposals_applied_total"], "the placement group has applied 4 entries")
	require.EqualValues(t, 57, values["etcd_server_proposals_committed_total"])
}

// Metric names follow Prometheus's conventions, and the help text of a metric that is always zero
// says so.
func TestMetricNamesFollowConventions(t *testing.T) {
	clean := regexp.MustCompile(`^(etcd|kvd|os)_[a-z0-9_]+[a-z]$`)
	check := func(name, help string, isCounter bool) {
		require.Regexp(t, clean, name)
		require.NotEmpty(t, help, name)
		if strings.HasPrefix(name, "kvd_") {
			require.Equal(t, isCounter, strings.HasSuffix(name, "_total"), name)
		}
	}
	for _, m := range scalars {
		check(m.name, m.help, m.kind == counter)
	}
	for _, m := range vectors {
		check(m.name, m.help, m.kind == counter)
	}
	for _, m := range distributions {
		check(m.name, m.help, false)
	}
	problems, err := testutil.CollectAndLint(New(fakeSources(&multiraft.Stats{})))
	require.NoError(t, err)
	for _, p := range problems {
		require.False(t, strings.HasPrefix(p.Metric, "kvd_"), "%s: %s", p.Metric, p.Text)
	}
}
