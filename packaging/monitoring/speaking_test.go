package main

import (
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"
)

// speaks reports whether the named alert is firing for the given series. It evaluates the alert at
// the offset after from the start of the series.
func speaks(t *testing.T, alert, series string, after time.Duration) bool {
	t.Helper()
	rule, ok := alerts(t)[alert]
	require.True(t, ok, alert)
	var lasting time.Duration
	if rule.For != "" {
		text, days := strings.CutSuffix(rule.For, "d")
		if days {
			require.Equal(t, "1", text)
			text = "24h"
		}
		var err error
		lasting, err = time.ParseDuration(text)
		require.NoError(t, err)
	}
	engine := promql.NewEngine(promql.EngineOpts{Timeout: time.Minute, MaxSamples: 1e7})
	defer engine.Close()
	at := time.Unix(0, 0).Add(after)
	query, err := engine.NewRangeQuery(t.Context(), collected(t, series), nil, rule.Expr, at.Add(-lasting), at, time.Minute)
	require.NoError(t, err)
	defer query.Close()
	found, err := query.Exec(t.Context()).Matrix()
	require.NoError(t, err)
	for _, s := range found {
		if len(s.Floats) == int(lasting/time.Minute)+1 {
			return true
		}
	}
	return false
}

// memberWent holds the series of a three-member cluster in which member c goes down after an hour.
const memberWent = `
  up{job="kvd", instance="a"} 1x10000
  up{job="kvd", instance="c"} 1x60 0x10000
  kvd_server_version{job="kvd", instance="a", server_version="3.6.0"} 1x10000
  kvd_server_version{job="kvd", instance="b", server_version="3.6.0"} 1x10000
  kvd_server_version{job="kvd", instance="c", server_version="3.6.0"} 1x60
  etcd_network_active_peers{job="kvd", instance="a", Local="1", Remote="3"} 1x60 0x10000
  etcd_network_active_peers{job="kvd", instance="b", Local="2", Remote="3"} 1x60 0x10000
  etcd_network_active_peers{job="kvd", instance="a", Local="1", Remote="2"} 1x10000
  etcd_server_id{job="kvd", instance="c", server_id="3"} 1x60
  etcd_network_known_peers{job="kvd", instance="a", Local="1", Remote="2"} 1x10000
  etcd_network_known_peers{job="kvd", instance="a", Local="1", Remote="3"} 1x9999
`

// memberRemoved is like memberWent, but the member is removed from the cluster an hour after it
// went down. Prometheus keeps scraping its address.
var memberRemoved = strings.Replace(memberWent, "1x9999", "1x120", 1)

// replacementWent extends memberRemoved: a new member runs at the removed member's address for an
// hour, and then goes down too.
var replacementWent = memberRemoved + `
  etcd_server_id{job="kvd", instance="c", server_id="4"} _x180 1x60
  etcd_network_known_peers{job="kvd", instance="a", Local="1", Remote="4"} _x180 1x10000
`

// All members of one cluster go down, while another cluster in the same job keeps running.
var clusterWent = strings.ReplaceAll(memberRemoved, `Remote="2"} 1x10000`, `Remote="2"} 1x120`) + `
  etcd_network_known_peers{job="kvd", instance="x", Local="8", Remote="9"} 1x10000
`

// podPends holds kube-state-metrics series for two pods: one that is Pending because no node has
// capacity for it, and one that is running.
const podPends = `
  kube_pod_status_phase{namespace="data", pod="store-kvd-2", phase="Pending"} 1x10000
  kube_pod_status_phase{namespace="data", pod="store-kvd-1", phase="Pending"} 0x10000
  kube_pod_container_resource_requests{namespace="data", pod="store-kvd-2", container="kvd", node="", resource="cpu", unit="core"} 0.5x10000
  kube_pod_container_resource_requests{namespace="data", pod="store-kvd-2", container="kvd", node="", resource="memory", unit="byte"} 1073741824x10000
  kube_pod_container_resource_requests{namespace="data", pod="store-kvd-1", container="kvd", node="n", resource="cpu", unit="core"} 0.5x10000
`

// tenantMembers holds the series of a tenant with two members. One member loses its leader after
// one hour, and the other after two hours. The tenant's size grows by 1% of its quota per minute.
const tenantMembers = `
  kvd_tenant_writable{job="kvd", instance="a", tenant="team-a"} 1x60 0x200
  kvd_tenant_writable{job="kvd", instance="b", tenant="team-a"} 1x120 0x140
  kvd_tenant_writable{job="kvd", instance="b", tenant="team-b"} 1x260
  kvd_tenant_bytes{job="kvd", instance="a", tenant="team-a"} 0+10x260
  kvd_tenant_quota_bytes{job="kvd", instance="a", tenant="team-a"} 1000x260
  kvd_tenant_memory_share_used_ratio{job="kvd", instance="a", tenant="team-a"} 0+0.01x260
`

// tenantCA is the series of a tenant's client CA certificate that expires after 15 days.
const tenantCA = `kvd_tenant_certificate_expiry_timestamp_seconds{job="kvd", tenant="team-a", certificate="client-ca"} 1296000x10000`

// backups returns the kube-state-metrics series of a backup CronJob. The arguments are series of
// timestamps in seconds: when the last job was scheduled, when a job last succeeded, and when the
// next job is scheduled.
func backups(due, succeeded, next string) string {
	const labels = `{namespace="data", cronjob="store-kvd-backup"} `
	series := "\n  kube_cronjob_next_schedule_time" + labels + next
	if due != "" {
		series += "\n  kube_cronjob_status_last_schedule_time" + labels + due
	}
	if succeeded != "" {
		series += "\n  kube_cronjob_status_last_successful_time" + labels + succeeded
	}
	return series
}

func TestAlertsFireOnlyWhenTheirConditionsHold(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		name, alert, series string
		after               time.Duration
		speaks              bool
	}{
		{"before it went", "KvdMemberDown", memberWent, 50 * time.Minute, false},
		{"a moment ago", "KvdMemberDown", memberWent, 61 * time.Minute, false},
		{"some minutes ago", "KvdMemberDown", memberWent, 70 * time.Minute, true},
		{"hours ago", "KvdMemberDown", memberWent, 20 * time.Hour, true},
		{"removed", "KvdMemberDown", memberRemoved, 5 * time.Hour, false},
		{"its replacement is down", "KvdMemberDown", replacementWent, 5 * time.Hour, true},
		{"no member is left to list it", "KvdMemberDown", clusterWent, 5 * time.Hour, true},
		{"hours ago", "KvdMemberGone", memberWent, 20 * time.Hour, false},
		{"days ago", "KvdMemberGone", memberWent, 4 * day, true},
		{"for some minutes", "KvdPodPending", podPends, 5 * time.Minute, false},
		{"for an hour", "KvdPodPending", podPends, time.Hour, true},
		{"all run", "KvdPodPending", strings.ReplaceAll(podPends, "1x10000", "0x10000"), time.Hour, false},
		{"one seat", "KvdTenantNotWritable", tenantMembers, 90 * time.Minute, false},
		{"all seats", "KvdTenantNotWritable", tenantMembers, 130 * time.Minute, true},
		{"half of it", "KvdTenantQuotaNearlyUsed", tenantMembers, 50 * time.Minute, false},
		{"nearly all", "KvdTenantQuotaNearlyUsed", tenantMembers, 99 * time.Minute, true},
		{"half of the share", "KvdTenantMemoryNearlyUsed", tenantMembers, 50 * time.Minute, false},
		{"most of the share", "KvdTenantMemoryNearlyUsed", tenantMembers, 99 * time.Minute, true},
		{"it has none", "KvdTenantQuotaNearlyUsed", strings.ReplaceAll(tenantMembers, "1000x", "0x"), 99 * time.Minute, false},
		{"in 15 days", "KvdTenantCertificateEnds", tenantCA, time.Hour, false},
		{"in 13 days", "KvdTenantCertificateEnds", tenantCA, 2 * day, true},
		{"half full", "KvdCapacityLow", fillingCluster, 50 * time.Minute, false},
		{"half full, without the space for a repair", "KvdCapacityLow", fillingCluster + `
	kvd_capacity_repair_shortfall_bytes{job="kvd",instance="a"} 5x100`, 50 * time.Minute, true},
		{"four fifths full", "KvdCapacityLow", fillingCluster, 80 * time.Minute, true},
		{"none paused", "KvdDiskFull", `kvd_paused_replicas{job="kvd"} 0x100`, time.Hour, false},
		{"some paused", "KvdDiskFull", `kvd_paused_replicas{job="kvd"} 3x100`, time.Hour, true},
		{"slow but advancing", "KvdReplicaCopyStalled", `kvd_replica_copy_idle_seconds{job="kvd"} 20x100`, time.Hour, false},
		{"no progress", "KvdReplicaCopyStalled", `kvd_replica_copy_idle_seconds{job="kvd"} 0+60x100`, 7 * time.Minute, true},
		{"current", "KvdStandbyBehind", `kvd_standby_lag_seconds{job="kvd"} 2x100`, time.Hour, false},
		{"stalled", "KvdStandbyBehind", `kvd_standby_lag_seconds{job="kvd"} 0+60x100`, time.Hour, true},
		{"diverged", "KvdStandbyBehind", `kvd_standby_diverged{job="kvd"} 1x100`, time.Hour, true},
		{"a new gap", "KvdStandbyLostRevisions", `kvd_standby_lost_revisions{job="kvd"} 0x20 7x200`, 30 * time.Minute, true},
		{"an old gap", "KvdStandbyLostRevisions", `kvd_standby_lost_revisions{job="kvd"} 0x20 7x200`, 2 * time.Hour, false},
		{"it succeeded", "KvdBackupFailed", backups("3600x1000", "3660x1000", "90000x1000"), 8 * time.Hour, false},
		{"it failed", "KvdBackupFailed", backups("3600x1000", "", "90000x1000"), 8 * time.Hour, true},
		{"it failed after one that succeeded", "KvdBackupFailed", backups("90000x3000", "3660x3000", "176400x3000"), 30 * time.Hour, true},
		{"it may still run", "KvdBackupFailed", backups("_x60 3600x1000", "", "90000x1000"), 2 * time.Hour, false},
		{"it is not due", "KvdBackupMissed", backups("", "", "3600x1000"), 30 * time.Minute, false},
		{"it did not begin", "KvdBackupMissed", backups("", "", "3600x1000"), 3 * time.Hour, true},
	} {
		require.Equal(t, c.speaks, speaks(t, c.alert, c.series, c.after), "%s: %s", c.alert, c.name)
	}
}

// fillingCluster uses another percent of its capacity each minute. Member a is the leader.
const fillingCluster = `kvd_capacity_stored_bytes{job="kvd",instance="a"} 0+1x100
	kvd_capacity_free_bytes{job="kvd",instance="a"} 100-1x100
	kvd_capacity_stored_bytes{job="kvd",instance="b"} 0x100
	kvd_capacity_free_bytes{job="kvd",instance="b"} 0x100`
