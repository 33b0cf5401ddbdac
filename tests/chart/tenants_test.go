package chart

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// secondServer points kubectl at the API server on the tenant team-a.
const secondServer = "--server=https://10.99.0.1:6444"

// background starts a program that is killed when the test ends, and returns its standard output.
func background(t *testing.T, stderr io.Writer, program string, args ...string) io.Reader {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Stderr = stderr
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // it was killed
	return out
}

// startSecond creates the tenant team-a with the commands in docs/kubernetes-datastore.md, and
// starts a second API server that stores its data in that tenant. It returns a client of the
// tenant.
func startSecond(t *testing.T) *clientv3.Client {
	t.Helper()
	manual, err := os.ReadFile("docs/kubernetes-datastore.md")
	require.NoError(t, err)
	commands := regexp.MustCompile("(?s)## Create the tenant and its certificates\n.*?```\n(.*?)```").FindSubmatch(manual)
	require.NotNil(t, commands)
	dir := t.TempDir()
	run(t, "sh", "-ec", "cd "+dir+"\nkvctl() { "+storeKvctl+` "$@"; }`+"\n"+string(commands[1]))

	// All other flags are copied from the first API server.
	args := []string{
		"--etcd-servers=https://team-a.kvd.example:2379", "--etcd-certfile=" + dir + "/client.crt", "--etcd-keyfile=" + dir + "/client.key",
		"--etcd-compaction-interval=1s", "--secure-port=6444",
	}
	own := strings.Join(args, " ")
	first, err := os.ReadFile("/etc/kubernetes/manifests/kube-apiserver.yaml")
	require.NoError(t, err)
	for _, flag := range regexp.MustCompile(`(?m)^    - ((--[a-z-]+=).*)$`).FindAllStringSubmatch(string(first), -1) {
		if !strings.Contains(own, flag[2]) {
			args = append(args, flag[1])
		}
	}
	log, err := os.Create("/run/node/log/second-apiserver.log")
	require.NoError(t, err)
	defer log.Close()
	background(t, log, "kube-apiserver", args...)
	require.Eventually(t, func() bool {
		return exec.CommandContext(t.Context(), "kubectl", secondServer, "get", "--raw=/readyz").Run() == nil
	}, stepTimeout, pollInterval)
	return dialTenant(t, "team-a", dir+"/client")
}

// dialTenant returns a client of a tenant in the node's store. It uses the files NAME.crt and
// NAME.key.
func dialTenant(t *testing.T, tenant, name string) *clientv3.Client {
	t.Helper()
	secure, err := transport.TLSInfo{TrustedCAFile: "/run/node/pki/etcd/ca.crt", CertFile: name + ".crt", KeyFile: name + ".key"}.ClientConfig()
	require.NoError(t, err)
	cli := testcluster.Dial(t, clientv3.Config{Endpoints: []string{"https://" + tenant + ".kvd.example:2379"}, TLS: secure})
	return cli
}

// compacts waits until the API server on a tenant has compacted it beyond a revision, and returns
// the compacted revision.
func compacts(t *testing.T, tenant *clientv3.Client, beyond int64) (revision int64) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		// An API server records the revision before it compacts.
		noted, err := tenant.Get(t.Context(), "compact_rev_key")
		require.NoError(c, err)
		require.Len(c, noted.Kvs, 1)
		revision, err = strconv.ParseInt(string(noted.Kvs[0].Value), 10, 64)
		require.NoError(c, err)
		require.Greater(c, revision, beyond)
		_, err = tenant.Get(t.Context(), "none", clientv3.WithRev(revision-1))
		require.ErrorIs(c, err, rpctypes.ErrCompacted)
	}, stepTimeout, pollInterval)
	return revision
}

// TestRestoringOneTenantDoesNotDisturbTheAPIServerOfAnother runs two API servers, each of which
// compacts its own tenant. One tenant is restored from a snapshot while its API server runs. The
// other API server must be unaffected.
func TestRestoringOneTenantDoesNotDisturbTheAPIServerOfAnother(t *testing.T) {
	onNode(t) // not parallel: starting an API server would delay the writes of other tests
	node, teamA := dialTenant(t, "node", "/run/node/pki/apiserver-etcd-client"), startSecond(t)
	const days = `-o=jsonpath={range .items[*]}{.metadata.name}={.data.day} {end}`
	second := func(args ...string) string { return run(t, "kubectl", append([]string{secondServer}, args...)...) }
	second("create", "configmap", "diary", "--from-literal=day=yesterday")
	compacts(t, teamA, 1)
	snapshot := filepath.Join(t.TempDir(), "yesterday.db")
	run(t, storeKvctl, "--tenant=team-a", "snapshot", "save", snapshot)
	second("patch", "configmap", "diary", `-p={"data": {"day": "today"}}`)
	second("create", "configmap", "mistake", "--from-literal=day=today")
	require.Equal(t, "diary=today mistake=today", second("get", "configmaps", days))

	// The first API server has an object with the same name. Its watch would end if it had to list
	// again.
	run(t, "kubectl", "create", "configmap", "diary", "--from-literal=day=0")
	watch := bufio.NewScanner(background(t, os.Stderr, "kubectl", "get", "configmap", "diary", "--watch", `-o=jsonpath={.data.day}{"\n"}`,
		"--request-timeout="+stepTimeout.String()))
	day := 0
	checkWatch := func() {
		require.True(t, watch.Scan(), "the watch has ended")
		require.Equal(t, strconv.Itoa(day), watch.Text())
		day++
		run(t, "kubectl", "patch", "configmap", "diary", fmt.Sprintf(`-p={"data": {"day": "%d"}}`, day))
	}
	checkWatch()
	restored := make(chan error, 1)
	var told []byte
	go func() {
		var err error
		told, err = exec.CommandContext(t.Context(), storeKvctl, "tenant", "restore", "team-a", snapshot).CombinedOutput()
		restored <- err
	}()
	for len(restored) == 0 {
		checkWatch()
	}
	require.NoError(t, <-restored, "%s", told)

	// Resource version 0 is served from the watch cache, which must detect the restore.
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		cached, err := exec.CommandContext(t.Context(), "kubectl", secondServer, "get",
			"--raw=/api/v1/namespaces/default/configmaps?resourceVersion=0").Output()
		require.NoError(c, err)
		require.Contains(c, string(cached), `"day":"yesterday"`)
	}, stepTimeout, pollInterval)
	require.Equal(t, "diary=yesterday", second("get", "configmaps", days))
	second("create", "configmap", "mistake", "--from-literal=day=tomorrow")

	const bump = 1_000_000_000
	compacts(t, teamA, compacts(t, teamA, bump))
	require.Less(t, compacts(t, node, 1), int64(bump))
	checkWatch()
	checkWatch()
	require.Empty(t, run(t, storeKvctl, "get", "", "--prefix", "--keys-only"), "keys of the host cluster")
}
