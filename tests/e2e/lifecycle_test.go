package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// fill puts n keys, overwrites some and deletes some. It returns the expected "value@revision" of
// each remaining key.
func fill(t *testing.T, cli *clientv3.Client, p string, n int) map[string]string {
	t.Helper()
	want := map[string]string{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	errs := make([]error, 8)
	for w := range errs {
		wg.Go(func() {
			for i := w; i < n; i += len(errs) {
				key := fmt.Sprintf("%s%05d", p, i)
				for v := range 1 + i%2 {
					resp, err := cli.Put(t.Context(), key, fmt.Sprint(v))
					if err != nil {
						errs[w] = err
						return
					}
					mu.Lock()
					want[key] = fmt.Sprintf("%d@%d", v, resp.Header.Revision)
					mu.Unlock()
				}
				if i%7 == 0 {
					if _, err := cli.Delete(t.Context(), key); err != nil {
						errs[w] = err
						return
					}
					mu.Lock()
					delete(want, key)
					mu.Unlock()
				}
			}
		})
	}
	wg.Wait()
	require.NoError(t, errors.Join(errs...))
	return want
}

// expectFilled checks that the store has exactly the keys that fill returned.
func expectFilled(t *testing.T, cli *clientv3.Client, p string, want map[string]string, opts ...clientv3.OpOption) {
	t.Helper()
	got, err := cli.Get(testcluster.Context(t), p, append(opts, clientv3.WithPrefix())...)
	require.NoError(t, err)
	if len(got.Kvs) != len(want) {
		t.Errorf("%d keys, want %d", len(got.Kvs), len(want))
	}
	for _, kv := range got.Kvs {
		if have := fmt.Sprintf("%s@%d", kv.Value, kv.ModRevision); have != want[string(kv.Key)] {
			t.Errorf("%q is %s, want %s", kv.Key, have, want[string(kv.Key)])
		}
	}
}

// splitSome splits a kvd cluster into four shards. It does nothing on etcd.
func splitSome(t *testing.T, c *cluster.Cluster, p string) {
	t.Helper()
	if !binaries.kvd {
		return
	}
	e := &env{cluster: c, sharded: true}
	e.split(t, p+"00100", p+"00200", p+"00300")
}

// TestRestart restarts members one at a time and all at once, gracefully and by SIGKILL. No data
// may be lost, a graceful stop may not skip a revision, and watches must resume.
func TestRestart(t *testing.T) {
	c := testcluster.Start(t, cluster.Options{Members: 3})
	cli := testcluster.Client(t, c)
	splitSome(t, c, "fill/")
	want := fill(t, cli, "fill/", 400)
	get := func(t *testing.T) int64 {
		t.Helper()
		waitServing(t, cli)
		got, err := cli.Get(testcluster.Context(t), "fill/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		require.NoError(t, err)
		return got.Header.Revision
	}
	rev := get(t)
	watch := cli.Watch(testcluster.Within(t, 2*time.Minute), "marker", clientv3.WithRev(rev+1))
	var markers []string
	marker := func(t *testing.T, exact bool) {
		t.Helper()
		before := get(t)
		resp, err := cli.Put(testcluster.Context(t), "marker", fmt.Sprint(len(markers)))
		require.NoError(t, err)
		if exact && resp.Header.Revision != rev+1 {
			t.Errorf("the first put after a clean restart has revision %d, the last before it had %d", resp.Header.Revision, rev)
		}
		if before < rev || resp.Header.Revision != before+1 {
			t.Errorf("revision %d, then %d after the restart, then a put got %d", rev, before, resp.Header.Revision)
		}
		rev = resp.Header.Revision
		markers = append(markers, fmt.Sprintf("put marker=%d@%d", len(markers), rev))
	}

	for _, m := range c.Members {
		t.Run("One/"+m.Name, func(t *testing.T) {
			require.NoError(t, m.Restart(testcluster.Context(t)))
			require.NoError(t, m.WaitHealthy(testcluster.Context(t)))
			marker(t, true)
			expectFilled(t, testcluster.Client(t, c, m), "fill/", want)
		})
	}
	t.Run("AllStopped", func(t *testing.T) {
		require.NoError(t, c.StopAll(testcluster.Context(t)))
		require.NoError(t, c.StartAll(testcluster.Context(t)))
		marker(t, true)
		for _, m := range c.Members {
			expectFilled(t, testcluster.Client(t, c, m), "fill/", want)
		}
	})
	t.Run("AllKilled", func(t *testing.T) {
		require.NoError(t, c.KillAll())
		require.NoError(t, c.StartAll(testcluster.Context(t)))
		marker(t, false)
		for _, m := range c.Members {
			expectFilled(t, testcluster.Client(t, c, m), "fill/", want)
		}
	})
	t.Run("WatchWentOn", func(t *testing.T) {
		if got := collect(t, watch, len(markers)); got != strings.Join(markers, ", ") {
			t.Errorf("the watch saw\n%s, want\n%s", got, strings.Join(markers, ", "))
		}
	})
}

// TestRestartedMemberCatchesUpOnMissedWrites checks that a member that was down rejoins and
// receives the writes that it missed.
func TestRestartedMemberCatchesUpOnMissedWrites(t *testing.T) {
	c := testcluster.Start(t, cluster.Options{Members: 3})
	away := c.Members[2]
	cli := testcluster.Client(t, c, c.Members[:2]...)
	first := fill(t, cli, "before/", 100)
	cli = killAndFailOver(t, c, away)
	splitSome(t, c, "fill/")
	second := fill(t, cli, "fill/", 400)
	require.NoError(t, away.Start())
	require.NoError(t, away.WaitHealthy(testcluster.Context(t)))
	back := testcluster.Client(t, c, away)
	expectFilled(t, back, "before/", first)
	expectFilled(t, back, "fill/", second)
	// A serializable read shows that the member's own replicas catch up too.
	testcluster.Eventually(t, func(ctx context.Context) error {
		got, err := back.Get(ctx, "fill/", clientv3.WithPrefix(), clientv3.WithSerializable(), clientv3.WithCountOnly())
		if err == nil && got.Count != int64(len(second)) {
			err = fmt.Errorf("the member's own copy has %d of %d keys", got.Count, len(second))
		}
		return err
	})
}

// TestStartWithoutFlagsUsesEtcdDefaults checks that a member without any flags uses etcd's default
// ports and data directory.
func TestStartWithoutFlagsUsesEtcdDefaults(t *testing.T) {
	for _, port := range []int{2379, 2380} {
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err != nil {
			t.Skipf("port %d is in use", port)
		}
		l.Close()
	}
	dir := t.TempDir()
	log, err := os.Create(filepath.Join(dir, "log"))
	require.NoError(t, err)
	defer log.Close()
	p, err := cluster.StartProcess(cluster.ProcessOptions{Path: binaries.server, Dir: dir, Log: log})
	require.NoError(t, err)
	t.Cleanup(func() {
		p.Signal(os.Kill)
		<-p.Exited()
		if b, err := os.ReadFile(log.Name()); t.Failed() {
			t.Logf("%v\n%s", err, b)
		}
	})
	cli := testcluster.Dial(t, clientv3.Config{Endpoints: []string{"http://127.0.0.1:2379"}, DialTimeout: testcluster.Timeout})
	waitServing(t, cli)
	resp, err := cli.Put(testcluster.Context(t), "first", "put")
	if err != nil || resp.Header.Revision != 2 {
		t.Errorf("the first put of a fresh store: %v, %v", resp, err)
	}
	if _, err := os.Stat(filepath.Join(dir, "default.etcd")); err != nil {
		t.Errorf("the data directory: %v", err)
	}
	require.NoError(t, p.Signal(os.Interrupt))
	select {
	case <-p.Exited():
	case <-testcluster.Context(t).Done():
		t.Error("the member did not end on SIGINT")
	}
}
