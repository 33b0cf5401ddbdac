package migrate

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/tests/cluster"
)

// etcd 3.4 has no AuthStatus call.
func TestPreflightDetectsEnabledAuthOnEtcdThatLacksAuthStatusCall(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	withoutAuthStatus := func(method string, call func() error) error {
		if method == etcdserverpb.Auth_AuthStatus_FullMethodName {
			return status.Error(codes.Unimplemented, "unknown method AuthStatus")
		}
		return call()
	}
	check := func(client *clientv3.Client, want bool) {
		var facts migrateclient.SourceCheck
		require.NoError(t, facts.Read(ctx, client))
		require.True(t, facts.OldAuth)
		require.Equal(t, want, facts.Auth)
	}
	from := intercepted(t, old, withoutAuthStatus)
	check(from, false)

	must(from.RoleAdd(ctx, "root"))
	must(from.UserAdd(ctx, "root", "secret"))
	must(from.UserGrantRole(ctx, "root", "root"))
	must(from.AuthEnable(ctx))
	check(interceptedAs(t, clientv3.Config{Endpoints: old.Endpoints(), Username: "root", Password: "secret"}, withoutAuthStatus), true)
}
