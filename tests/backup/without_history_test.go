package backup

import (
	"crypto/rand"
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestRestoreLeavesOutHistoryThatDoesNotFit restores a backup whose history exceeds the quota of
// the destination. The source also has a tenant, which every command must report as omitted.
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
	require.Contains(t, must("backup", "start", target), omits)
	require.Contains(t, must("backup", "status"), omits)
	require.Contains(t, must("backup", "verify"), omits)

	client := testcluster.Client(t, c)
	for i := range 40 {
		value := make([]byte, 64<<10)
		rand.Read(value)
		_, err := client.Txn(ctx).Then(clientv3.OpPut(fmt.Sprint("k", i%4), string(value)), clientv3.OpDelete(fmt.Sprint("k", (i+1)%4))).Commit()
		require.NoError(t, err)
	}
	must("backup", "stop")
	require.Contains(t, must("backup", "verify", target), omits)
	require.Contains(t, must("backup", "restore", target, "--discard-history", "-o", filepath.Join(t.TempDir(), "db")), omits)

	want := must("get", "--prefix", "", "--hex")
	require.NotEmpty(t, want)

	c = testcluster.Start(t, cluster.Options{Members: 1, Args: []string{"--quota-backend-bytes=1000000"}})
	restore := []string{"backup", "restore", target, "--into-cluster"}
	require.Contains(t, must(append(restore, "--bump-revision=0")...), "without earlier revisions")
	require.Contains(t, must(restore...), "An earlier run")
	require.Equal(t, want, must("get", "--prefix", "", "--hex"))
}
