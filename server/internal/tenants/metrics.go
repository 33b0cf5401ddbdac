package tenants

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// series is a figure that the host shows of each seat.
type series struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(*kvdpb.Tenant, *kvdpb.SeatReport) float64
}

func newSeries(name, help string, kind prometheus.ValueType, value func(*kvdpb.Tenant, *kvdpb.SeatReport) float64) series {
	return series{prometheus.NewDesc(name, help, []string{"tenant"}, nil), kind, value}
}

var allSeries = []series{
	newSeries("kvd_tenant_writable", "Whether the tenant's seat here serves, knows a leader and has no alarm.", prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 {
			return oneIf(r.Leader != 0 && !r.NoSpace && !r.Corrupt)
		}),
	newSeries("kvd_tenant_bytes", "What the rows of the tenant's seat here take.", prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.Bytes) }),
	newSeries("kvd_tenant_quota_bytes", "What they may take; 0 for no bound.", prometheus.GaugeValue,
		func(t *kvdpb.Tenant, _ *kvdpb.SeatReport) float64 { return float64(t.Limits.GetBytes()) }),
	newSeries("kvd_tenant_revision", "The largest revision of the tenant that is applied here.", prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.Revision) }),
	newSeries("kvd_tenant_requests_total", "The requests for keys that the tenant's seat here was sent.", prometheus.CounterValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.Requests) }),
	newSeries("kvd_tenant_refused_total", "The requests, connections and watches that the tenant's limits turned away here.", prometheus.CounterValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.Refused) }),
	newSeries("kvd_tenant_connections", "The connections of clients at the tenant's seat here.", prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.Connections) }),
	newSeries("kvd_tenant_watches", "The watches at the tenant's seat here.", prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.Watches) }),
	newSeries("kvd_tenant_asleep", "Whether the tenant has no clients, and its heartbeats are far apart.", prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return oneIf(r.Asleep) }),
}

func oneIf(holds bool) float64 {
	if holds {
		return 1
	}
	return 0
}

// Describe implements prometheus.Collector.
func (t *Tenants) Describe(ch chan<- *prometheus.Desc) {
	for _, s := range allSeries {
		ch <- s.desc
	}
}

// Collect implements prometheus.Collector.
func (t *Tenants) Collect(ch chan<- prometheus.Metric) {
	// By one view, in which no name comes twice.
	for _, one := range t.keeper.cfg.First.View().Tenants() {
		l := t.keeper.seat(one.Number)
		if l == nil || one.State != kvdpb.Tenant_SERVING {
			continue
		}
		r := l.report(false)
		for _, s := range allSeries {
			ch <- prometheus.MustNewConstMetric(s.desc, s.kind, s.value(one, r), one.Name)
		}
	}
}
