package migrate

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

func TestStandbyLocksItselfIfItCannotCopyUsers(t *testing.T) {
	for _, release := range testcluster.EtcdReleases {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			ctx := testContext(t)
			etcd, _ := testcluster.EtcdRelease(t, release)
			u := newUndoTarget(ctx, t, cluster.Options{Binary: etcd, Args: []string{"--bcrypt-cost=4"}}).guard(nil)
			awaitCurrent(t, u.copied, u.commit(clientv3.OpPut("secret", "1")))
			testcluster.EnableAuth(t, u.Client, "secret")
			waitFor(ctx, t, "the standby rejects anonymous reads", func() bool { return errors.Is(last(u.copied.Get(ctx, "secret")), rpctypes.ErrUserEmpty) })

			m, password := u.standby.Members[0], writeFile(t, filepath.Join(t.TempDir(), "password"), "secret")
			must(testcluster.As(t, u.cluster, "root", "secret").Put(ctx, "secret", "2"))
			require.NoError(t, m.Stop(ctx))
			m.SetArgs("--standby-of="+u.cluster.Endpoints()[0], "--standby-user=root", "--standby-password-file="+password)
			require.NoError(t, m.Start())
			root := operator{t, u.standby, []string{"--user=root:secret"}}
			waitFor(ctx, t, "the standby follows again", func() bool { return last(root.try("standby", "status")) == nil })
			require.Equal(t, "2\n", root.run("get", "secret", "--print-value-only"))
		})
	}
}

func TestTenantDoesNotStartFollowingUsersThatItCannotHave(t *testing.T) {
	t.Parallel()
	ctx, dir := testContext(t), t.TempDir()
	etcd, _ := testcluster.EtcdRelease(t, "3.4")
	old := start(ctx, t, cluster.Options{Binary: etcd, Args: []string{"--bcrypt-cost=4"}})
	testcluster.EnableAuth(t, connect(t, old.Endpoints()...), "secret")
	writeFile(t, filepath.Join(dir, "password"), "secret")
	contexts := writeFile(t, filepath.Join(dir, "contexts.yaml"),
		fmt.Sprintf("contexts:\n  prod: {endpoints: %q, user: root, password-file: password}\n", old.Endpoints()[0]))
	host := start(ctx, t, cluster.Options{Binary: binaries.kvd, Args: []string{
		"--standby-contexts-file=" + contexts, "--tenant-domain=" + cluster.TenantDomain, "--tenant-allow-host-access=false",
	}})
	operator{t, host, nil}.run("tenant", "create", "a")
	tenant := operator{t, host, []string{"--tenant=a"}}
	tenant.fails("Enable authentication in the host cluster", "standby", "start", "prod")
	tenant.fails("follow no source", "standby", "stop")

	must(testcluster.As(t, old, "root", "secret").AuthDisable(ctx)) // the users remain
	tenant.run("standby", "start", "prod")
}

func TestStandbyRejectsClientsOnceItIsExposed(t *testing.T) {
	t.Parallel()
	ctx, dir := testContext(t), t.TempDir()
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd, ClientTLS: must(cluster.NewCerts(dir))})
	revision := must(testcluster.Client(t, old).Put(ctx, "secret", "1")).Header.Revision
	contexts := writeFile(t, filepath.Join(dir, "contexts.yaml"),
		fmt.Sprintf("contexts:\n  prod: {endpoints: %q, cacert: ca.crt, cert: client.crt, key: client.key}\n", old.Endpoints()[0]))
	host := start(ctx, t, cluster.Options{Binary: binaries.kvd, Args: []string{
		"--standby-contexts-file=" + contexts, "--tenant-domain=" + cluster.TenantDomain,
	}})
	admin, tenant := operator{t, host, nil}, operator{t, host, []string{"--tenant=a"}}
	admin.run("tenant", "create", "a")
	to := must(host.TenantClient("a", nil))
	defer to.Close()
	tenant.run("standby", "start", "prod")
	awaitCurrent(t, to, revision)
	tenant.run("standby", "stop")

	admin.run("tenant", "set", "a", "--open")
	require.ErrorContains(t, last(to.Get(ctx, "secret")), "any host could read")
	require.ErrorContains(t, last(must(pb.NewMaintenanceClient(to.ActiveConnection()).Snapshot(ctx, &pb.SnapshotRequest{})).Recv()), "any host could read")
	admin.run("tenant", "set", "a", "--open=false")
	require.Len(t, must(to.Get(ctx, "secret")).Kvs, 1)
}
