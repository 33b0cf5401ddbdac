package node

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

var (
	lagDesc = prometheus.NewDesc("kvd_standby_lag_seconds",
		"Time since the standby was last known to be current or, during a copy, since progress was last reported.", nil, nil)
	copyingDesc  = prometheus.NewDesc("kvd_standby_copying", "1 while the standby's copy of its source is incomplete.", nil, nil)
	divergedDesc = prometheus.NewDesc("kvd_standby_diverged", "1 if the standby is known to differ from its source.", nil, nil)
)

// Metrics exports the health of a standby. It exports nothing for other clusters.
type Metrics struct{ View func() *clusterstate.View }

// Describe implements prometheus.Collector.
func (Metrics) Describe(ch chan<- *prometheus.Desc) {
	ch <- lagDesc
	ch <- copyingDesc
	ch <- divergedDesc
}

// Collect implements prometheus.Collector.
func (m Metrics) Collect(ch chan<- prometheus.Metric) {
	h := HealthOf(m.View(), time.Now())
	if h == nil {
		return
	}
	ch <- prometheus.MustNewConstMetric(lagDesc, prometheus.GaugeValue, h.lag.Seconds())
	for desc, set := range map[*prometheus.Desc]bool{copyingDesc: h.copying, divergedDesc: h.diverged()} {
		value := 0.0
		if set {
			value = 1
		}
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value)
	}
}
