package backup

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestRestoreLeavesOutHistoryThatDoesNotFit restores a backup whose history exceeds the quota of
// the destination. The source also has a tenant, which the operator excludes.
func TestRestoreLeavesOutHistoryThatDoesNotFit(t *testing.T) {
	ctx := testcluster.Within(t, testTimeout)
	kvctl, target := testcluster.Kvctl.Path(t), "file://"+t.TempDir()
	c := testcluster.Start(t, cluster.Options{Members: 1})
	testcluster.AwaitNewestLevel(t, c)
	must := func(args ...string) string {
		out, err := exec.CommandContext(ctx, kvctl, append(args, "--endpoints", c.Members[0].ClientURL, "--command-timeout", "1m")...).CombinedOutput()
		require.NoError(t, err, "%s", out)
		return string(out)
	}
	const omits = "include tenant team"
	must("tenant", "create", "team")
	must("backup", "start", target, "--tenants=false")
	require.Contains(t, must("status"), "tenant team is in no continuous backup")
	require.Contains(t, must("backup", "status"), omits)
	require.Contains(t, must("backup", "verify"), omits)

	client := testcluster.Client(t, c)
	const secret = "deleted and compacted"
	put, err := client.Put(ctx, "k0", secret)
	require.NoError(t, err)
	for i := range 40 {
		value := make([]byte, 64<<10)
		rand.Read(value)
		_, err := client.Txn(ctx).Then(clientv3.OpPut(fmt.Sprint("k", i%4), string(value)), clientv3.OpDelete(fmt.Sprint("k", (i+1)%4))).Commit()
		require.NoError(t, err)
	}
	_, err = client.Compact(ctx, put.Header.Revision+2)
	require.NoError(t, err)
	must("backup", "stop")
	require.Contains(t, must("backup", "verify", target), omits)

	// The backup has the first value of k0, but a restore omits it after the source has compacted.
	restoresSecret := func(flags ...string) bool {
		file := filepath.Join(t.TempDir(), "db")
		must(append([]string{"backup", "restore", target, "-o", file}, flags...)...)
		content, err := os.ReadFile(file)
		require.NoError(t, err)
		return bytes.Contains(content, []byte(secret))
	}
	require.False(t, restoresSecret())
	require.True(t, restoresSecret("--keep-history"))

	want := must("get", "--prefix", "", "--hex")
	require.NotEmpty(t, want)

	c = testcluster.Start(t, cluster.Options{Members: 1, Args: []string{"--quota-backend-bytes=1000000"}})
	restore := []string{"backup", "restore", target, "--into-cluster"}
	require.Contains(t, must(append(restore, "--bump-revision=0")...), "without earlier revisions")
	require.Contains(t, must(restore...), "An earlier run")
	require.Equal(t, want, must("get", "--prefix", "", "--hex"))

	c = testcluster.Start(t, cluster.Options{Members: 1})
	must(append(restore, "--bump-revision=0")...)
	client = testcluster.Client(t, c)
	_, err = client.Get(ctx, "k0", clientv3.WithRev(put.Header.Revision+1))
	require.ErrorIs(t, err, rpctypes.ErrCompacted)
	_, err = client.Get(ctx, "k0", clientv3.WithRev(put.Header.Revision+2))
	require.NoError(t, err)
}
