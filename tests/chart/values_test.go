package chart

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestHelmValuesFromFileAndSetFlagReachKvd checks that values from a file and from --set reach kvd,
// and that Kubernetes accepts the optional objects.
func TestHelmValuesFromFileAndSetFlagReachKvd(t *testing.T) {
	r := newRelease(t, "small", "initialMembers=1", "replicas=1", "podSecurityContext.runAsUser=null", "podSecurityContext.runAsGroup=null",
		"networkPolicy.enabled=true", "networkPolicy.clients[0].podSelector.matchLabels.app=api",
		"antiAffinity=hard", "backup.enabled=true", "zoneFromNode=true")
	run(t, "kubectl", "label", "nodes", "--all", "--overwrite", "topology.kubernetes.io/zone=cellar")
	quota := func() string {
		t.Helper()
		address := run(t, "kubectl", "get", "pod", r.pod(0), "-o", "jsonpath={.status.podIP}")
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+":2381/metrics", http.NoBody)
		require.NoError(t, err)
		resp, err := http.DefaultClient.Do(req)
		require.NoError(t, err)
		defer resp.Body.Close()
		page, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		return string(page)
	}
	r.helm("install", "config.quota-backend-bytes=8589934592")
	r.pods(1)
	require.Contains(t, quota(), "\netcd_server_quota_backend_bytes 8.589934592e+09\n")
	// Run the commands in the chart's notes. The last one prints root's password.
	password := ""
	for line := range strings.Lines(run(t, "helm", "get", "notes", r.name)) {
		if strings.HasPrefix(line, "  kubectl") {
			password = run(t, "sh", "-c", line)
		}
	}
	require.Equal(t, "world", r.kvctl(0, "--user=root:"+password, "get", "hello", "--print-value-only"))
	out, err := exec.CommandContext(t.Context(), "kubectl", "exec", r.pod(0), "--", "kvctl", "--user=", "get", "hello").CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "user name is empty")
	r.await("the zone of the node", func() (string, bool) {
		status := r.kvctl(0, "status")
		return status, strings.Contains(status, "cellar")
	})
	require.Equal(t, "small-kvd", run(t, "kubectl", "get", "networkpolicy", "-o", "jsonpath={.items[*].metadata.name}"))

	file := filepath.Join(t.TempDir(), "values.yaml")
	require.NoError(t, os.WriteFile(file, []byte(`
config:
  quota-backend-bytes: 4294967296
  max-request-bytes: 1.5e6
  log-level: warn
  auto-compaction-retention: "1000"
  pre-vote: false
  cors: [https://a.example, https://b.example]
`), 0o600))
	run(t, "helm", "upgrade", r.name, os.Getenv("KVD_TEST_CHART"), "--reset-then-reuse-values", "-f", file)
	r.pods(1)
	require.Contains(t, quota(), "\netcd_server_quota_backend_bytes 4.294967296e+09\n")
	args := strings.Split(run(t, "kubectl", "get", "pod", r.pod(0), "-o", `jsonpath={range .spec.containers[0].args[*]}{@}{"\n"}{end}`), "\n")
	for _, want := range []string{
		"--max-request-bytes=1500000", "--log-level=warn", "--auto-compaction-retention=1000", "--pre-vote=false",
		"--cors=https://a.example,https://b.example",
	} {
		require.Contains(t, args, want)
	}
}
