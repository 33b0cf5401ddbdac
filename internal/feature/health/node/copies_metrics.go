package node

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvd-io/kvd/internal/disk/transfer"
)

// copyMetrics exports a host's replica copies, including those of its tenants. The metrics have no
// labels, so their number does not grow with the shards.
func copyMetrics(t *transfer.Tracker) []prometheus.Collector {
	gauge := func(name, help string, fold func(value float64, p transfer.Progress) float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() (value float64) {
			for _, p := range t.Incoming() {
				value = fold(value, p)
			}
			return value
		})
	}
	counter := func(name, help string, load func() int64) prometheus.Collector {
		return prometheus.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help}, func() float64 { return float64(load()) })
	}
	return []prometheus.Collector{
		gauge("kvd_replica_copies", "Unfinished replica copies to this member.",
			func(n float64, _ transfer.Progress) float64 { return n + 1 }),
		gauge("kvd_replica_copy_done_bytes", "Bytes that the unfinished copies have delivered.",
			func(n float64, p transfer.Progress) float64 { return n + float64(p.Done) }),
		gauge("kvd_replica_copy_size_bytes", "Estimated total size of the unfinished copies.",
			func(n float64, p transfer.Progress) float64 { return n + float64(max(p.Total, p.Done)) }),
		gauge("kvd_replica_copy_bytes_per_second", "Recent total rate of the unfinished copies.",
			func(n float64, p transfer.Progress) float64 { return n + float64(p.BytesPerSecond) }),
		gauge("kvd_replica_copy_left_seconds", "Longest estimated time left of a running copy; 0 if unknown.",
			func(n float64, p transfer.Progress) float64 { return max(n, p.Remaining().Seconds()) }),
		gauge("kvd_replica_copy_idle_seconds", "Longest time for which an unfinished copy has made no progress.",
			func(n float64, p transfer.Progress) float64 { return max(n, time.Since(p.Advanced).Seconds()) }),
		counter("kvd_replica_copy_retries_total", "Repeated attempts of copies to this member.", t.Retries.Load),
		counter("kvd_replica_copy_received_bytes_total", "Bytes of copies received from the network, after compression.", t.Received.Load),
		counter("kvd_replica_copy_sent_bytes_total", "Bytes of copies sent to the network, after compression.", t.Sent.Load),
	}
}
