package metrics

import (
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/server/descriptors"
)

// Collector implements prometheus.Collector.
type Collector struct {
	sources Sources
	// tenant hides the metrics of resources that all clusters on a host share.
	tenant bool
}

// New returns a Collector that exports the metrics of s.
func New(s Sources) *Collector { return &Collector{sources: s} }

const (
	counter = prometheus.CounterValue
	gauge   = prometheus.GaugeValue
)

// scalar is a metric without labels.
type scalar struct {
	name, help string
	kind       prometheus.ValueType
	value      func(*snapshot) float64
}

// vector is a metric with labels. To export it, the collector calls the field values, which calls
// show once for each combination of label values.
type vector struct {
	name, help string
	kind       prometheus.ValueType
	labels     []string
	values     func(s *snapshot, show func(v float64, labels ...string))
}

// distribution is a histogram of durations.
type distribution struct {
	name, help string
	// unit is the unit of the exported bucket bounds.
	unit   time.Duration
	labels []string
	values []string
	value  func(*snapshot) timeutil.HistogramSnapshot
}

func (m *scalar) desc() *prometheus.Desc { return prometheus.NewDesc(m.name, m.help, nil, nil) }

func (m *vector) desc() *prometheus.Desc { return prometheus.NewDesc(m.name, m.help, m.labels, nil) }

func (m *distribution) desc() *prometheus.Desc {
	return prometheus.NewDesc(m.name, m.help, m.labels, nil)
}

// Describe implements prometheus.Collector.
func (c *Collector) Describe(ch chan<- *prometheus.Desc) {
	for i := range scalars {
		ch <- scalars[i].desc()
	}
	for i := range vectors {
		ch <- vectors[i].desc()
	}
	for i := range distributions {
		ch <- distributions[i].desc()
	}
	ch <- committedDesc
	ch <- appliedDesc
	ch <- rttDesc
}

// Collect implements prometheus.Collector.
func (c *Collector) Collect(ch chan<- prometheus.Metric) {
	s := c.sources.takeSnapshot()
	for i := range scalars {
		if m := &scalars[i]; c.exports(m.name) {
			ch <- prometheus.MustNewConstMetric(m.desc(), m.kind, m.value(s))
		}
	}
	for i := range vectors {
		m := &vectors[i]
		if !c.exports(m.name) {
			continue
		}
		d := m.desc()
		m.values(s, func(v float64, labels ...string) {
			ch <- prometheus.MustNewConstMetric(d, m.kind, v, labels...)
		})
	}
	for i := range distributions {
		if m := &distributions[i]; c.exports(m.name) {
			ch <- histogramMetric(m.desc(), m.value(s), m.unit, m.values...)
		}
	}
	for _, p := range s.peers {
		ch <- histogramMetric(rttDesc, p.RTTs, time.Second, hex(p.Member))
	}
	ch <- prometheus.MustNewConstMetric(committedDesc, gauge, float64(s.replicas.applied+s.raft.Unapplied))
	ch <- prometheus.MustNewConstMetric(appliedDesc, gauge, float64(s.replicas.applied))
}

func histogramMetric(desc *prometheus.Desc, h timeutil.HistogramSnapshot, unit time.Duration, labels ...string) prometheus.Metric {
	buckets := make(map[float64]uint64, len(h.Bounds))
	for i, bound := range h.Bounds {
		buckets[float64(bound)/float64(unit)] = h.Cumulative[i]
	}
	return prometheus.MustNewConstHistogram(desc, h.Count, float64(h.Sum)/float64(unit), buckets, labels...)
}

var (
	rttDesc       = prometheus.NewDesc("etcd_network_peer_round_trip_time_seconds", "Round-Trip-Time histogram between peers", []string{"To"}, nil)
	committedDesc = prometheus.NewDesc("etcd_server_proposals_committed_total",
		"The total number of consensus proposals committed, summed over the cluster's raft groups.", nil, nil)
	appliedDesc = prometheus.NewDesc("etcd_server_proposals_applied_total",
		"The total number of consensus proposals applied, summed over the cluster's raft groups.", nil, nil)
)

// ofTenants are the name prefixes of per-cluster metrics. All other metrics describe resources that
// the clusters of a host share, and would reveal other tenants' activity.
var ofTenants = []string{
	"etcd_cluster_version", "etcd_server_version", "etcd_server_id", "etcd_server_leader_changes_", "etcd_debugging_auth_",
	"etcd_debugging_lease_", "etcd_debugging_server_lease_", "etcd_debugging_mvcc_compact_revision", "etcd_debugging_mvcc_events_",
	"etcd_debugging_mvcc_pending_events_", "etcd_debugging_mvcc_slow_watcher_", "etcd_debugging_mvcc_watch",
	"kvd_shard", "kvd_replicas", "kvd_cluster_level", "kvd_server_version", "kvd_history_", "kvd_sequencer_", "kvd_damaged_",
	"kvd_integrity_", "kvd_backup_", "kvd_watch_", "kvd_router_", "kvd_limit_",
}

// NewOfTenant is like New, for a tenant. The collector does not read host-wide sources.
func NewOfTenant(s Sources) *Collector {
	s.Raft = func() multiraft.Stats { return multiraft.Stats{} }
	s.Stores = func() mvcc.EngineStats { return mvcc.EngineStats{} }
	s.Peers = func() []peer.Status { return nil }
	s.Descriptors = func() descriptors.Stats { return descriptors.Stats{} }
	return &Collector{sources: s, tenant: true}
}

func (c *Collector) exports(name string) bool {
	return !c.tenant || slices.ContainsFunc(ofTenants, func(begin string) bool { return strings.HasPrefix(name, begin) })
}
