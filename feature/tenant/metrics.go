package tenant

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// series is a metric that the host exports for each of its tenant members.
type series struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(*kvdpb.Tenant, *kvdpb.SeatReport) float64
}

func newSeries(name, help string, kind prometheus.ValueType, value func(*kvdpb.Tenant, *kvdpb.SeatReport) float64) series {
	return series{prometheus.NewDesc(name, help, []string{"tenant"}, nil), kind, value}
}

var allSeries = []series{
	newSeries("kvd_tenant_writable", "Whether the tenant's member on this host is serving, has a leader and has no active alarm.",
		prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 {
			return oneIf(r.Leader != 0 && !r.NoSpace && !r.Corrupt)
		}),
	newSeries("kvd_tenant_bytes", "Size of the tenant's data on this host, in bytes.", prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.Bytes) }),
	newSeries("kvd_tenant_quota_bytes", "Storage quota of the tenant, in bytes; 0 means unlimited.", prometheus.GaugeValue,
		func(t *kvdpb.Tenant, _ *kvdpb.SeatReport) float64 { return float64(t.Limits.GetBytes()) }),
	newSeries("kvd_tenant_revision", "Latest revision of the tenant that this host has applied.", prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.Revision) }),
	newSeries("kvd_tenant_requests_total", "Key-value requests that the tenant's member on this host has received.",
		prometheus.CounterValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.Requests) }),
	newSeries("kvd_tenant_refused_total", "Requests, connections and watches that the tenant's limits have rejected on this host.",
		prometheus.CounterValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.Refused) }),
	newSeries("kvd_tenant_connections", "Client connections to the tenant's member on this host.", prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.Connections) }),
	newSeries("kvd_tenant_watches", "Watches on the tenant's member on this host.", prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.Watches) }),
	newSeries("kvd_tenant_backup_failing", "1 if this member writes the tenant's continuous backup, and it is behind or has a problem.",
		prometheus.GaugeValue, func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return oneIf(r.BackupProblem != "") }),
	newSeries("kvd_tenant_memory_bytes", "Memory charged to the tenant's clients on this host, including responses.",
		prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.MemoryBytes) }),
	newSeries("kvd_tenant_memory_share_used_ratio", "Use of the tenant's share of this host's memory for clients; at 1, new leases are rejected.",
		prometheus.GaugeValue, func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return r.MemoryShareUsed }),
	newSeries("kvd_tenant_response_memory_bytes", "Memory held by the tenant's large responses on this host.", prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return float64(r.ResponseMemoryBytes) }),
	newSeries("kvd_tenant_asleep", "Whether the tenant has no clients and sends heartbeats at the slower idle rate.",
		prometheus.GaugeValue,
		func(_ *kvdpb.Tenant, r *kvdpb.SeatReport) float64 { return oneIf(r.Asleep) }),
}

var (
	byReason = []string{"tenant", "reason"}

	admissionWaits      = prometheus.NewDesc("kvd_tenant_admission_waits_total", "Waits of the tenant's requests on this host.", byReason, nil)
	admissionSeconds    = prometheus.NewDesc("kvd_tenant_admission_wait_seconds_total", "Total duration of those waits.", byReason, nil)
	admissionRejections = prometheus.NewDesc("kvd_tenant_admission_rejections_total",
		"Requests, connections, watches and leases of the tenant that this host has rejected.", byReason, nil)
)

var certificateExpiry = prometheus.NewDesc("kvd_tenant_certificate_expiry_timestamp_seconds",
	"Unix time at which the tenant's client CA or its certificate in --tenant-cert-dir expires; 0 if the certificate cannot be loaded.",
	[]string{"tenant", "certificate"}, nil)

func (c *Config) collectCertificates(ch chan<- prometheus.Metric, t *kvdpb.Tenant) {
	if ca := expiringCA(t); ca != nil {
		ch <- prometheus.MustNewConstMetric(certificateExpiry, prometheus.GaugeValue, float64(ca.NotAfter.Unix()), t.Name, "client-ca")
	}
	switch own, err := c.serverCertificate(t.Name); {
	case err != nil:
		ch <- prometheus.MustNewConstMetric(certificateExpiry, prometheus.GaugeValue, 0, t.Name, "server")
	case own != nil:
		ch <- prometheus.MustNewConstMetric(certificateExpiry, prometheus.GaugeValue, float64(expiringInChain(own).NotAfter.Unix()),
			t.Name, "server")
	}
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
	ch <- certificateExpiry
	ch <- admissionWaits
	ch <- admissionSeconds
	ch <- admissionRejections
}

// Collect implements prometheus.Collector.
func (t *Tenants) Collect(ch chan<- prometheus.Metric) {
	// Tenant names are unique within one view, so no series is duplicated.
	for _, one := range t.supervisor.cfg.HostCluster.View().Tenants() {
		if one.State != kvdpb.Tenant_SERVING {
			continue
		}
		t.supervisor.cfg.collectCertificates(ch, one)
		l := t.supervisor.tenantMember(one.Number)
		if l == nil {
			continue
		}
		r := l.report(false)
		for _, s := range allSeries {
			ch <- prometheus.MustNewConstMetric(s.desc, s.kind, s.value(one, r), one.Name)
		}
		for _, n := range r.Admission {
			ch <- prometheus.MustNewConstMetric(admissionWaits, prometheus.CounterValue, float64(n.Waits), one.Name, n.Reason)
			ch <- prometheus.MustNewConstMetric(admissionSeconds, prometheus.CounterValue, n.WaitSeconds, one.Name, n.Reason)
			ch <- prometheus.MustNewConstMetric(admissionRejections, prometheus.CounterValue, float64(n.Rejections), one.Name, n.Reason)
		}
	}
}
