package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvd-io/kvd/internal/base/histogram"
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
	value  func(*snapshot) histogram.Snapshot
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
		if c.exports(distributions[i].name) {
			ch <- distributions[i].metric(s)
		}
	}
	collectRTTs(s, ch)
	ch <- prometheus.MustNewConstMetric(committedDesc, gauge, float64(s.replicas.applied+s.raft.Unapplied))
	ch <- prometheus.MustNewConstMetric(appliedDesc, gauge, float64(s.replicas.applied))
}

func (m *distribution) metric(s *snapshot) prometheus.Metric {
	h := m.value(s)
	buckets := make(map[float64]uint64, len(h.Bounds))
	for i, bound := range h.Bounds {
		buckets[float64(bound)/float64(m.unit)] = h.Cumulative[i]
	}
	return prometheus.MustNewConstHistogram(m.desc(), h.Count, float64(h.Sum)/float64(m.unit), buckets, m.values...)
}

var (
	committedDesc = prometheus.NewDesc("etcd_server_proposals_committed_total",
		"The total number of consensus proposals committed, summed over the cluster's raft groups.", nil, nil)
	appliedDesc = prometheus.NewDesc("etcd_server_proposals_applied_total",
		"The total number of consensus proposals applied, summed over the cluster's raft groups.", nil, nil)
)
