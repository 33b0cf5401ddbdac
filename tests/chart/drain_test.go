package chart

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

// nodes returns the nodes that run the release's pods.
func (r *release) nodes() []string {
	r.t.Helper()
	nodes := strings.Fields(run(r.t, "kubectl", "get", "pods", "-l", "app.kubernetes.io/instance="+r.name, "-o", "jsonpath={.items[*].spec.nodeName}"))
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// evict evicts a pod as soon as the disruption budget allows it.
func (r *release) evict(pod string) {
	file := filepath.Join(r.t.TempDir(), pod+".json")
	require.NoError(r.t, os.WriteFile(file, fmt.Appendf(nil, `{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": %q}}`, pod), 0o600))
	r.await("the eviction of "+pod, func() (string, bool) {
		out, err := exec.CommandContext(r.t.Context(), "kubectl", "create", "--raw",
			"/api/v1/namespaces/default/pods/"+pod+"/eviction", "-f", file).CombinedOutput()
		return string(out), err == nil
	})
}

// TestWritesContinueDuringNodeDrainAndPodEvictions drains one node, and then evicts all pods at
// once.
func TestWritesContinueDuringNodeDrainAndPodEvictions(t *testing.T) {
	r := newRelease(t, "moving", "tolerations[0].key=spare", "tolerations[0].operator=Exists")
	r.helm("install")
	r.pods(3)
	w := startWrites(t, r.connect(nil))
	r.members(w.cli, 3)
	require.Equal(t, []string{"node", "spare"}, r.nodes(), "members avoid each other's nodes where they can")
	w.check("install")

	run(t, "kubectl", "drain", "spare", "--ignore-daemonsets", "--timeout="+stepTimeout.String())
	r.pods(3)
	require.Equal(t, []string{"node"}, r.nodes())
	w.check("a node is drained")
	run(t, "kubectl", "uncordon", "spare")

	var all errgroup.Group
	for i := range 3 {
		all.Go(func() error { r.evict(r.pod(i)); return nil })
	}
	require.NoError(t, all.Wait())
	r.pods(3)
	r.members(w.cli, 3)
	w.check("all nodes are drained")
}
