package migrate

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
)

// testTimeout is the timeout of a whole test.
const testTimeout = 2 * time.Minute

// kill9 is the signal that simulates a crash of a process.
const kill9 = syscall.SIGKILL

// binaries are the programs under test.
var binaries struct{ kvd, kvctl, etcd string }

func TestMain(m *testing.M) {
	os.Exit(run(m))
}

func run(m *testing.M) int {
	dir, err := os.MkdirTemp("", "kvd-migrate-*")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	if binaries.kvd, err = cluster.Binary(dir, "KVD_TEST_BIN", "kvd"); err == nil {
		binaries.kvctl, err = cluster.Binary(dir, "KVD_TEST_KVCTL", "kvctl")
	}
	if err == nil {
		binaries.etcd, err = etcd(dir)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}

// etcd returns KVD_TEST_ETCD, or builds the version that tests/backup pins.
func etcd(dir string) (string, error) {
	if path := os.Getenv("KVD_TEST_ETCD"); path != "" {
		return path, nil
	}
	path := filepath.Join(dir, "etcd")
	build := exec.Command("go", "build", "-buildvcs=false", "-o", path, "go.etcd.io/etcd/server/v3")
	build.Dir = filepath.Join("..", "backup")
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("building etcd: %w\n%s", err, out)
	}
	return path, nil
}

// testContext returns the context of a whole test.
func testContext(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

// start runs a cluster until the test ends.
func start(ctx context.Context, t testing.TB, o cluster.Options) *cluster.Cluster {
	t.Helper()
	c, err := cluster.Start(ctx, o)
	require.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			for _, m := range c.Members {
				t.Logf("end of the log of %s:\n%s", m.Name, m.LogTail(4<<10))
			}
		}
		require.NoError(t, c.Close())
	})
	return c
}

// connect returns a standard etcd client for the endpoints, which is closed when the test ends.
func connect(t testing.TB, endpoints ...string) *clientv3.Client {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints, Logger: zap.NewNop(), DialKeepAliveTime: 2 * time.Second, DialKeepAliveTimeout: 2 * time.Second,
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// awaitMembers waits until each member has a leader, and has applied all acknowledged requests.
func awaitMembers(ctx context.Context, t *testing.T, c *cluster.Cluster) {
	t.Helper()
	for _, endpoint := range c.Endpoints() {
		member := connect(t, endpoint)
		waitFor(ctx, t, "each member serves a linearizable read", func() bool { return last(member.Get(ctx, "x")) == nil })
	}
}

// waitFor waits until a condition holds, and fails the test if ctx ends first.
func waitFor(ctx context.Context, t testing.TB, what string, holds func() bool) {
	t.Helper()
	for range timeutil.Every(ctx, 20*time.Millisecond) {
		if holds() {
			return
		}
	}
	t.Fatalf("in vain for this: %s", what)
}
