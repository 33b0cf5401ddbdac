package archive

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// testStorageAway stops the S3 server for a while and kills the member that writes the backup. The
// backup must have no gap afterward.
func testStorageAway(t *testing.T, w *testcluster.S3) {
	kvctl := testcluster.Kvctl.Path(t)
	c := testcluster.Start(t, cluster.Options{Members: 3, Args: []string{"--initial-split-keys=m", "--unsafe-no-fsync"}})
	place := targetIn(w, "store").String()
	run := func(args ...string) (string, error) {
		out, err := c.Kvctl(t.Context(), kvctl, append(args, "--command-timeout=30s")...)
		return string(out), err
	}
	require.EventuallyWithT(t, func(c *assert) {
		out, err := run("cluster", "settings", "set", "backup-format", "compressed")
		require.NoError(c, err, out)
		out, err = run("backup", "start", place, "--keep", "7d")
		require.NoError(c, err, out)
	}, testcluster.Timeout, time.Second)
	cli := testcluster.Client(t, c)
	write := func(n int) (last int64) {
		for i := range n {
			require.EventuallyWithT(t, func(c *assert) {
				left, right := clientv3.OpPut(fmt.Sprint("a", i%7), fmt.Sprint(last)), clientv3.OpPut(fmt.Sprint("z", i%5), "v")
				resp, err := cli.Txn(t.Context()).Then(left, right).Commit()
				require.NoError(c, err)
				last = resp.Header.Revision
			}, testcluster.Timeout, 10*time.Millisecond)
		}
		return last
	}
	type status struct {
		Members []struct {
			Member   string
			Writing  bool
			Revision int64
		}
	}
	writer := func(c require.TestingT, least int64) (name string) {
		out, err := run("backup", "status", "-w", "json")
		require.NoError(c, err, out)
		var s status
		require.NoError(c, json.Unmarshal([]byte(out), &s))
		for _, m := range s.Members {
			if m.Writing && m.Revision >= least {
				name = m.Member
			}
		}
		require.NotEmpty(c, name, out)
		return name
	}
	write(20)
	first := ""
	require.EventuallyWithT(t, func(c *assert) { first = writer(c, 0) }, testcluster.Timeout, time.Second)
	w.Stop()
	middle := write(20)
	for _, m := range c.Members {
		if m.Name == first {
			require.NoError(t, m.Kill())
		}
	}
	last := write(20)
	// Compact, as Kubernetes does every five minutes. Replicas keep what the backup still needs.
	_, err := cli.Compact(t.Context(), last)
	require.NoError(t, err)
	w.Start(t)
	require.EventuallyWithT(t, func(c *assert) { writer(c, last) }, testcluster.Timeout, time.Second)

	out, err := run("backup", "verify")
	require.NoError(t, err, out)
	require.Contains(t, out, "The cluster has the same state")
	require.NotContains(t, out, "Gap")
	file := filepath.Join(t.TempDir(), "restored.db")
	out, err = run("backup", "restore", place, "--rev", fmt.Sprint(middle), "-o", file)
	require.NoError(t, err, out)
	out, err = run("snapshot", "status", file, "-w", "json")
	require.NoError(t, err, out)
	require.Contains(t, out, fmt.Sprintf(`"revision":%d,"totalKey":12`, middle))
}
