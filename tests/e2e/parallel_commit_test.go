package e2e

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// A member is killed right after it has acknowledged a parallel commit, usually before any decision
// is logged. The forced cluster has the transaction, and continues above its revision.
func TestForceNewClusterAfterAParallelCommit(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Members: 1, Args: []string{"--initial-split-keys=m"}})
	m, cli, ctx := c.Members[0], testcluster.Client(t, c), testcluster.Context(t)
	var revision int64
	for range 4 {
		resp, err := cli.Txn(ctx).Then(clientv3.OpPut("a", "v"), clientv3.OpPut("z", "v")).Commit()
		must(t, "transaction", err)
		revision = resp.Header.Revision
	}
	must(t, "kill", m.Kill())
	m.SetArgs("--force-new-cluster")
	must(t, "start", m.Start())
	must(t, "ready", m.WaitReady(ctx))
	resp, err := testcluster.Client(t, c).Get(ctx, "", clientv3.WithFromKey())
	must(t, "get", err)
	if len(resp.Kvs) != 2 || resp.Kvs[0].ModRevision != revision || resp.Kvs[1].ModRevision != revision || resp.Header.Revision < revision {
		t.Fatalf("got %v at revision %d, want both keys at revision %d", resp.Kvs, resp.Header.Revision, revision)
	}
}
