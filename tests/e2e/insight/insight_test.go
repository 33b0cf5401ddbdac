package insight

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// fixture holds a cluster, clients of its first member, and the path of kvctl.
type fixture struct {
	*cluster.Cluster
	kvctl string
	cli   *clientv3.Client
	admin kvdpb.ShardAdminClient
}

func start(t *testing.T, o cluster.Options) *fixture {
	c := testcluster.Start(t, o)
	cli := testcluster.Client(t, c, c.Members[0])
	return &fixture{c, testcluster.Kvctl.Path(t), cli, kvdpb.NewShardAdminClient(cli.ActiveConnection())}
}

// run runs kvctl and returns what it prints.
func (o *fixture) run(t *testing.T, args ...string) string {
	t.Helper()
	ctx := testcluster.Context(t)
	out, err := o.Kvctl(ctx, o.kvctl, args...)
	require.NoError(t, err, string(out))
	return string(out)
}

// as returns an admin client that is authenticated as the user; see connectAs.
func (o *fixture) as(t *testing.T, user string) kvdpb.ShardAdminClient {
	t.Helper()
	return kvdpb.NewShardAdminClient(o.connectAs(t, user).ActiveConnection())
}

// connectAs connects as a user whose password is the same as the name.
func (o *fixture) connectAs(t *testing.T, user string) *clientv3.Client {
	t.Helper()
	return testcluster.As(t, o.Cluster, user, user, o.Members[0])
}

// fill writes keys like those of Kubernetes, and some unusual ones.
func (o *fixture) fill(t *testing.T) {
	t.Helper()
	put := func(keys ...string) {
		ops := make([]clientv3.Op, len(keys))
		for i, key := range keys {
			ops[i] = clientv3.OpPut(key, "0123456789")
		}
		_, err := o.cli.Txn(t.Context()).Then(ops...).Commit()
		require.NoError(t, err)
	}
	for space := range 6 {
		var pods []string
		for i := range 100 {
			pods = append(pods, fmt.Sprintf("/registry/pods/ns%d/pod%03d", space, i))
		}
		put(pods...)
	}
	put("/registry/nodes/a", "/registry/apps.example.com/widgets/ns1/w", "hello", "\x00\x1b[31m", "\xff\xff")
}
