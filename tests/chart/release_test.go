package chart

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// stepTimeout limits one step. It is generous, because the machine may be busy.
	stepTimeout = 2 * time.Minute
	// pollInterval is long, because most polls start kubectl, which takes CPU time from the
	// members.
	pollInterval = time.Second
)

// release is an installation of the chart with small pods.
type release struct {
	t    *testing.T
	name string
	// values are passed to every helm command.
	values []string
	jobs   []string
	// user and password are the credentials of the release's clients. If user is empty, the clients
	// use root's generated password, if there is one.
	user, password string
}

// storeKvctl runs kvctl against the kvd member that stores the API server's data.
var storeKvctl = filepath.Join(os.Getenv("KVD_NODE_FILES"), "kvctl.sh")

// onNode skips the test unless it runs on the Kubernetes test node that node.sh creates.
func onNode(t *testing.T) {
	t.Helper()
	if os.Getenv("KVD_TEST_CHART") == "" {
		t.Skip("KVD_TEST_CHART names no chart: make test-kubernetes-real")
	}
}

// needsNode is like onNode, and runs the test in parallel with others.
func needsNode(t *testing.T) {
	t.Helper()
	onNode(t)
	t.Parallel()
}

func newRelease(t *testing.T, name string, values ...string) *release {
	t.Helper()
	needsNode(t)
	r := &release{t: t, name: name, values: append(smallPods, values...)}
	t.Cleanup(r.remove)
	return r
}

var smallPods = slices.Clip([]string{
	"image.repository=docker.io/library/kvd", "image.tag=v0.0.1", "storage.size=1Gi", "resources.requests.cpu=10m",
	"resources.requests.memory=64Mi", "config.bcrypt-cost=4",
})

// uninstall uninstalls the release and waits until its pods are gone, which helm does not do. A
// StatefulSet that is created while a pod of the same name is still terminating may not notice when
// that pod is gone.
func (r *release) uninstall() {
	r.t.Helper()
	run(r.t, "helm", "uninstall", r.name, "--wait")
	run(r.t, "kubectl", "wait", "--for=delete", "pods", "-l", "app.kubernetes.io/instance="+r.name, "--timeout=2m")
}

// remove deletes the release to free its resources. If the test failed, it first logs diagnostics.
func (r *release) remove() {
	selector := "app.kubernetes.io/instance=" + r.name
	if r.t.Failed() {
		for _, args := range [][]string{
			{"logs", "-l", selector, "--prefix", "--tail=30"}, {"get", "events", "--field-selector=type=Warning"},
			{"get", "pvc,jobs", "-o", "wide"}, {"logs", "-l", "app.kubernetes.io/component", "--prefix", "--ignore-errors", "--tail=3"},
			// Crashed containers and their last log lines matter most, so they come last.
			{"logs", "-l", selector, "--prefix", "--previous", "--ignore-errors", "--tail=2"}, {"get", "pods", "-l", selector, "-o", "wide"},
		} {
			out, err := exec.Command("kubectl", args...).CombinedOutput()
			r.t.Logf("kubectl %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
	for _, args := range [][]string{
		{"helm", "uninstall", r.name, "--ignore-not-found"},
		append([]string{"kubectl", "delete", "job", "--ignore-not-found", r.name}, r.jobs...),
		{"kubectl", "delete", "pods", "-l", selector, "--grace-period=0", "--force"},
		{"kubectl", "delete", "pvc", "-l", selector, "--wait=false"},
	} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			r.t.Logf("%s: %v: %s", strings.Join(args, " "), err, out)
		}
	}
}

// run runs a program, which must succeed, and returns its standard output.
func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	require.NoError(t, err, "%s %s\n%s%s", program, strings.Join(args, " "), &stdout, &stderr)
	return strings.TrimSpace(stdout.String())
}

// helm runs install, upgrade or template with the release's values and the given ones.
func (r *release) helm(command string, values ...string) string {
	r.t.Helper()
	return run(r.t, "helm", r.helmArgs(os.Getenv("KVD_TEST_CHART"), command, values...)...)
}

// helmArgs returns the arguments of a helm command. The command may include flags.
func (r *release) helmArgs(chart, command string, values ...string) []string {
	args := append(strings.Fields(command), r.name, chart)
	for _, value := range slices.Concat(r.values, values) {
		args = append(args, "--set", value)
	}
	return args
}

// refused runs a helm command that must fail, and returns its output.
func (r *release) refused(command string, values ...string) string {
	r.t.Helper()
	out, err := exec.CommandContext(r.t.Context(), "helm", r.helmArgs(os.Getenv("KVD_TEST_CHART"), command, values...)...).CombinedOutput()
	require.Error(r.t, err, "%s", out)
	return string(out)
}

// installOpenChart installs the last chart whose defaults had neither authentication nor peer TLS.
func (r *release) installOpenChart(values ...string) {
	r.t.Helper()
	dir := r.t.TempDir()
	archive := filepath.Join(dir, "chart.tar")
	run(r.t, "git", "archive", "--output", archive, "b92cf3ee", "packaging/helm", "packaging/monitoring")
	run(r.t, "tar", "-xf", archive, "-C", dir)
	run(r.t, "helm", r.helmArgs(filepath.Join(dir, "packaging/helm/kvd"), "install", values...)...)
}

// rootPassword returns the password that the chart has generated, or "" if there is none.
func (r *release) rootPassword() string {
	r.t.Helper()
	return run(r.t, "kubectl", "get", "secret", r.set()+"-root", "--ignore-not-found", "-o", "go-template={{.data.password | base64decode}}")
}

// apply acts like many GitOps tools: it renders the chart without querying the cluster, and applies
// the result without Helm.
func (r *release) apply(values ...string) {
	r.t.Helper()
	file := filepath.Join(r.t.TempDir(), "rendered.yaml")
	require.NoError(r.t, os.WriteFile(file, []byte(r.helm("template", values...)), 0o600))
	run(r.t, "kubectl", "apply", "--server-side", "--force-conflicts", "-f", file)
}

func (r *release) set() string { return r.name + "-kvd" }

// service returns the DNS name of the release's Service.
func (r *release) service() string { return r.set() + ".default.svc.cluster.local" }

func (r *release) scale(replicas int) {
	r.t.Helper()
	run(r.t, "kubectl", "scale", "statefulset", r.set(), fmt.Sprintf("--replicas=%d", replicas))
}

// pod returns the name of member i's pod.
func (r *release) pod(i int) string { return fmt.Sprintf("%s-%d", r.set(), i) }

// kvctl runs kvctl in member i's pod.
func (r *release) kvctl(i int, args ...string) string {
	r.t.Helper()
	return run(r.t, "kubectl", append([]string{"exec", r.pod(i), "--", "kvctl"}, args...)...)
}

// pods waits until the release has exactly this many pods, all up to date and ready.
func (r *release) pods(replicas int) {
	r.t.Helper()
	run(r.t, "kubectl", "rollout", "status", "statefulset", r.set(), "--timeout="+stepTimeout.String())
	r.await(fmt.Sprintf("%d pods", replicas), func() (string, bool) {
		names := run(r.t, "kubectl", "get", "pods", "-l", "app.kubernetes.io/name=kvd,app.kubernetes.io/instance="+r.name,
			"-o", `jsonpath={range .items[*]}{.metadata.name} {.status.conditions[?(@.type=="Ready")].status}{"\n"}{end}`)
		return names, strings.Count(names, " True") == replicas && len(strings.Fields(names)) == 2*replicas
	})
}

// startTimes returns when each pod's container started, so that a test can detect restarts.
func (r *release) startTimes() string {
	r.t.Helper()
	return run(r.t, "kubectl", "get", "pods", "-l", "app.kubernetes.io/instance="+r.name, "-o",
		`jsonpath={range .items[*]}{.metadata.name} {.status.containerStatuses[0].state.running.startedAt}{"\n"}{end}`)
}

// await waits for a condition, and reports the last observation if it times out.
func (r *release) await(what string, look func() (seen string, ok bool)) {
	r.t.Helper()
	deadline := time.After(stepTimeout)
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		seen, ok := look()
		if ok {
			return
		}
		select {
		case <-tick.C:
		case <-deadline:
			require.FailNow(r.t, "timed out waiting for "+what, seen)
		}
	}
}

// claims returns the names of the members' volume claims.
func (r *release) claims() []string {
	r.t.Helper()
	var claims []string
	for _, name := range strings.Fields(run(r.t, "kubectl", "get", "pvc", "-o", "jsonpath={.items[*].metadata.name}")) {
		if strings.HasPrefix(name, "data-"+r.set()+"-") {
			claims = append(claims, name)
		}
	}
	return claims
}

// members waits until the cluster has exactly this many members, all of them voters.
func (r *release) members(cli *clientv3.Client, want int) {
	r.t.Helper()
	r.await(fmt.Sprintf("%d voting members", want), func() (string, bool) {
		ctx, cancel := context.WithTimeout(r.t.Context(), 5*time.Second)
		defer cancel()
		list, err := cli.MemberList(ctx)
		if err != nil {
			return err.Error(), false
		}
		voters := 0
		for _, m := range list.Members {
			if !m.IsLearner && m.Name != "" {
				voters++
			}
		}
		return fmt.Sprint(list.Members), voters == want && len(list.Members) == want
	})
}
