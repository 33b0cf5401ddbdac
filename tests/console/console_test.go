package console

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// front is the directory of the front end and its tests.
const front = "../../console/web"

func start(t *testing.T, certs *cluster.Certs, args ...string) *cluster.Cluster {
	t.Helper()
	return startWith(t, cluster.Options{ClientTLS: certs, Args: args})
}

// startWith starts three members.
func startWith(t *testing.T, opts cluster.Options) *cluster.Cluster {
	t.Helper()
	opts.Members = 3
	return testcluster.Start(t, opts)
}

// browse runs a browser test file against the cluster.
func browse(t *testing.T, file string, c *cluster.Cluster, env ...string) {
	t.Helper()
	chromium, err := exec.LookPath("chromium")
	require.NoError(t, err, "Debian's package chromium is needed")
	if _, err := os.Stat(filepath.Join(front, "node_modules", "playwright-core")); err != nil {
		t.Fatal("console/web lacks its packages: make test-console installs them")
	}
	deeds := httptest.NewServer(deeds(c))
	defer deeds.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 2*testcluster.Timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "node", "--test", "--test-reporter=spec", filepath.Join("browser", file))
	cmd.Dir = front
	cmd.Env = append(os.Environ(), "KVD_TEST_CHROMIUM="+chromium, "KVD_TEST_DEEDS="+deeds.URL,
		"KVD_TEST_CONSOLE="+c.Members[0].ClientURL+"/console/", "KVD_TEST_KVCTL="+testcluster.Kvctl.Path(t))
	cmd.Env = append(cmd.Env, env...) // of a variable that is there twice the last one counts
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	require.NoError(t, err)
}

// deeds returns the HTTP handler through which browser tests control the cluster. For example, POST
// /kill/2 kills the third member, and POST /cpu returns each member's CPU time in seconds.
func deeds(c *cluster.Cluster) http.Handler {
	mux := http.NewServeMux()
	handle := func(name string, do func(context.Context, *cluster.Member) error) {
		mux.HandleFunc("POST /"+name+"/{member}", func(w http.ResponseWriter, r *http.Request) {
			n, err := strconv.Atoi(r.PathValue("member"))
			if err == nil && (n < 0 || n >= len(c.Members)) {
				err = fmt.Errorf("there is no member %d", n)
			}
			if err == nil {
				err = do(r.Context(), c.Members[n])
			}
			if err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
			}
		})
	}
	handle("kill", func(_ context.Context, m *cluster.Member) error { return m.Kill() })
	handle("freeze", func(_ context.Context, m *cluster.Member) error { return m.Pause() })
	handle("thaw", func(_ context.Context, m *cluster.Member) error { return m.Resume() })
	handle("start", func(ctx context.Context, m *cluster.Member) error {
		if err := m.Start(); err != nil {
			return err
		}
		return m.WaitReady(ctx)
	})
	mux.HandleFunc("POST /cpu", func(w http.ResponseWriter, _ *http.Request) {
		var seconds []float64
		for _, m := range c.Members {
			used, err := cluster.CPUTime(m.Pid())
			if err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
				return
			}
			seconds = append(seconds, used.Seconds())
		}
		_ = json.NewEncoder(w).Encode(seconds) // the test may be gone
	})
	mux.HandleFunc("POST /join", func(w http.ResponseWriter, r *http.Request) {
		if err := join(r.Context(), c); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})
	return mux
}

// join starts another member as the console's instructions describe.
func join(ctx context.Context, c *cluster.Cluster) error {
	var peers []string
	for _, m := range c.Members {
		peers = append(peers, m.PeerURL)
	}
	initial := testcluster.InitialCluster(c.Members...)
	m, err := c.Add()
	if err != nil {
		return err
	}
	m.SetArgs("--initial-cluster="+initial, "--initial-cluster-state=new", "--join="+strings.Join(peers, ","))
	if err := m.Start(); err != nil {
		return err
	}
	return m.WaitReady(ctx)
}

// many puts n keys that begin with a prefix.
func many(ctx context.Context, client *clientv3.Client, prefix string, n int) error {
	const batch = 128
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(8)
	for from := 0; from < n; from += batch {
		group.Go(func() error {
			var puts []clientv3.Op
			for i := from; i < min(from+batch, n); i++ {
				puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s%06d", prefix, i), strconv.Itoa(i)))
			}
			_, err := client.Txn(ctx).Then(puts...).Commit()
			return err
		})
	}
	return group.Wait()
}

// pods puts keys like those of Kubernetes: long names that differ only at the end.
func pods(ctx context.Context, client *clientv3.Client) error {
	for _, namespace := range []string{"kube-system", "payments-production"} {
		for i := range 20 {
			name := fmt.Sprintf("notification-dispatcher-worker-7c9d8b6f5d-%05x", i*31337)
			object := fmt.Sprintf(`{"apiVersion":"v1","kind":"Pod","metadata":{"name":%q,"namespace":%q}}`, name, namespace)
			if _, err := client.Put(ctx, "/registry/pods/"+namespace+"/"+name, object); err != nil {
				return err
			}
		}
	}
	return nil
}

// TestConsoleShowsShardAndMemberChanges tests the console while shards change and members join,
// crash and return.
func TestConsoleShowsShardAndMemberChanges(t *testing.T) {
	c := start(t, nil, "--initial-split-keys=g,p")
	client := testcluster.Client(t, c)
	require.NoError(t, many(testcluster.Context(t), client, "many/", 2000))
	require.NoError(t, pods(testcluster.Context(t), client))
	browse(t, "cluster.mjs", c)
}

// hostile holds keys and values with HTML, scripts and control characters. The console must treat
// them as plain text.
var hostile = map[string]string{
	"plain":                        `</pre><script>window.hacked = 1</script>`,
	"<img src=x onerror=hacked=1>": `{"a":"<img src=x onerror=window.hacked=1>","__proto__":{"hacked":1}}`,
	"javascript:hacked=1":          "javascript:window.hacked=1",
	"turned\u202etxt.exe":          "\u202edesrever",
	"a\x00b\xff\x1b[31m/":          "\x00\x01\xfe",
}

// TestConsoleBrowsesAndEditsKeysWithAndWithoutAuth tests browsing and editing keys, with and
// without authentication.
func TestConsoleBrowsesAndEditsKeysWithAndWithoutAuth(t *testing.T) {
	borders := []string{"many/050000"}
	for i := range 160 {
		borders = append(borders, fmt.Sprintf("shards/%03d", i))
	}
	c := start(t, nil, "--unsafe-no-fsync", "--initial-split-keys="+strings.Join(borders, ","))
	client := testcluster.Client(t, c)
	require.NoError(t, many(testcluster.Context(t), client, "many/", 100_000))
	for key, value := range hostile {
		_, err := client.Put(testcluster.Context(t), "hostile/"+key, value)
		require.NoError(t, err)
	}
	browse(t, "keys.mjs", c)
}

// announced matches the output of kvctl console.
var announced = regexp.MustCompile(`at +(http://\S+/console/)\n.* code +(\S+)\n`)

// TestKvctlServesConsoleUsingItsClientCertificate checks that kvctl serves the console for a
// cluster that requires client certificates, using its own certificate and user.
func TestKvctlServesConsoleUsingItsClientCertificate(t *testing.T) {
	certs, err := cluster.NewCerts(t.TempDir())
	require.NoError(t, err)
	c := start(t, certs, "--unsafe-no-fsync")
	testcluster.EnableAuth(t, testcluster.Client(t, c), "all")

	const name = "<b>Zürich</b> 100%"
	file := "--contexts-file=" + filepath.Join(t.TempDir(), "contexts.yaml")
	saved, err := exec.CommandContext(testcluster.Context(t), testcluster.Kvctl.Path(t), file, "context", "set", name,
		"--endpoints="+strings.Join(c.Endpoints(), ","), "--cacert="+certs.CA, "--cert="+certs.ClientCert, "--key="+certs.ClientKey).CombinedOutput()
	require.NoError(t, err, "%s", saved)

	kvctl := exec.CommandContext(testcluster.Context(t), testcluster.Kvctl.Path(t), file, "--context="+name, "--user=root:all", "console")
	out, err := kvctl.StdoutPipe()
	require.NoError(t, err)
	kvctl.Stderr = os.Stderr
	require.NoError(t, kvctl.Start())
	var told []string
	var text strings.Builder
	for lines := bufio.NewScanner(out); told == nil && lines.Scan(); {
		text.WriteString(lines.Text() + "\n")
		told = announced.FindStringSubmatch(text.String())
	}
	require.NotNil(t, told, text.String())
	browse(t, "kvctl.mjs", c, "KVD_TEST_CONSOLE="+told[1], "KVD_TEST_CODE="+told[2])
	require.NoError(t, kvctl.Process.Signal(os.Interrupt))
	require.NoError(t, kvctl.Wait())
}
