package main

import (
	"encoding/json"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// served returns the metric names that dashboards and alerts may use. Most come from
// docs/monitoring.md, which a test in tests/e2e keeps complete. The rest are the tenant
// metrics, Prometheus's "up", and the process and Kubernetes metrics.
func served(t *testing.T) map[string]bool {
	page, err := os.ReadFile("../../docs/monitoring.md")
	require.NoError(t, err)
	names := map[string]bool{
		"up": true, "process_cpu_seconds_total": true, "process_resident_memory_bytes": true,
		// These metrics come from kube-state-metrics.
		"kube_pod_status_phase": true, "kube_pod_container_resource_requests": true, "kube_cronjob_next_schedule_time": true,
		"kube_cronjob_status_last_schedule_time": true, "kube_cronjob_status_last_successful_time": true,
	}
	for _, m := range regexp.MustCompile("(?m)^\\| `([a-z_]+)` \\| (\\w+) \\|").FindAllStringSubmatch(string(page), -1) {
		names[m[1]] = true
		if m[2] == "histogram" {
			names[m[1]+"_bucket"] = true
		}
	}
	source, err := os.ReadFile("../../feature/tenant/metrics.go")
	require.NoError(t, err)
	for _, name := range regexp.MustCompile(`kvd_tenant_\w+`).FindAllString(string(source), -1) {
		names[name] = true
	}
	require.Greater(t, len(names), 100)
	return names
}

// check fails the test if a PromQL expression does not parse, or uses a metric that is not in
// names.
func check(t *testing.T, names map[string]bool, expr string) {
	expr = strings.NewReplacer("$__rate_interval", "1m", "$__range", "1h").Replace(expr)
	parsed, err := parser.NewParser(parser.Options{}).ParseExpr(expr)
	require.NoError(t, err, expr)
	for _, selector := range parser.ExtractSelectors(parsed) {
		name := ""
		for _, m := range selector {
			if m.Name == labels.MetricName {
				name = m.Value
			}
		}
		require.True(t, names[name], "%q is not served: %s", name, expr)
	}
}

func TestDashboardIsUpToDateAndQueriesOnlyExistingMetrics(t *testing.T) {
	stored, err := os.ReadFile(dashboardFile)
	require.NoError(t, err)
	require.Equal(t, string(dashboard()), string(stored), "make generate writes it")
	require.True(t, json.Valid(stored))
	names := served(t)
	for _, r := range rows {
		for _, p := range r.panels {
			require.NotEmpty(t, p.queries, p.title)
			for _, q := range p.queries {
				check(t, names, q.expr)
			}
		}
	}
}

type alert struct {
	Alert, Expr, For    string
	Labels, Annotations map[string]string
}

// alerts returns the alerting rules in kvd-alerts.yaml, by name.
func alerts(t *testing.T) map[string]alert {
	t.Helper()
	b, err := os.ReadFile("kvd-alerts.yaml")
	require.NoError(t, err)
	var file struct {
		Groups []struct {
			Name  string
			Rules []alert
		}
	}
	d := yaml.NewDecoder(strings.NewReader(string(b)))
	d.KnownFields(true)
	require.NoError(t, d.Decode(&file))
	all := make(map[string]alert)
	for _, g := range file.Groups {
		for _, r := range g.Rules {
			require.NotContains(t, all, r.Alert)
			all[r.Alert] = r
		}
	}
	return all
}

const runbookURL = "https://github.com/kvd-io/kvd/blob/main/docs/runbook.md#"

func TestEveryAlertHasRunbookEntryAndValidExpression(t *testing.T) {
	names := served(t)
	all := alerts(t)
	runbook, err := os.ReadFile("../../docs/runbook.md")
	require.NoError(t, err)
	for _, r := range all {
		require.Equal(t, runbookURL+strings.ToLower(r.Alert), r.Annotations["runbook_url"])
		require.Contains(t, string(runbook), "\n## "+r.Alert+"\n", "the runbook needs an entry for every alert")
		require.Contains(t, []string{"warning", "critical"}, r.Labels["severity"], r.Alert)
		require.NotEmpty(t, r.Annotations["summary"], r.Alert)
		require.NotEmpty(t, r.Annotations["description"], r.Alert)
		check(t, names, r.Expr)
	}
	require.GreaterOrEqual(t, len(all), 10)
}
