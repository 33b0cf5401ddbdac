package testcluster

import (
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/tests/cluster"
)

// Client connects to the given members, or to all if none is given, until the test ends.
func Client(t testing.TB, c *cluster.Cluster, members ...*cluster.Member) *clientv3.Client {
	t.Helper()
	cli, err := c.Client(members...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = cli.Close() })
	return cli
}

// Dial connects with the given configuration until the test ends.
func Dial(t testing.TB, config clientv3.Config) *clientv3.Client {
	t.Helper()
	config.Logger = zap.NewNop()
	cli, err := clientv3.New(config)
	require.NoError(t, err, "connecting to %v as user %q", config.Endpoints, config.Username)
	t.Cleanup(func() { _ = cli.Close() })
	return cli
}

// As is like Client, but authenticates as a user.
func As(t testing.TB, c *cluster.Cluster, user, password string, members ...*cluster.Member) *clientv3.Client {
	t.Helper()
	secure, err := c.TLSConfig()
	require.NoError(t, err)
	if len(members) > 0 {
		c = &cluster.Cluster{Members: members}
	}
	return Dial(t, clientv3.Config{Endpoints: c.Endpoints(), TLS: secure, Username: user, Password: password, DialTimeout: Timeout})
}

// User is an account with one role. An empty Password creates a user without a password.
type User struct {
	Name, Password, Role string
	// Read and ReadWrite are the role's key ranges. An empty end means a single key.
	Read, ReadWrite [2]string
}

// EnableAuth creates root and the given users with their roles, and enables authentication.
func EnableAuth(t testing.TB, cli *clientv3.Client, rootPassword string, users ...User) {
	t.Helper()
	ctx := Context(t)
	must := func(_ any, err error) {
		t.Helper()
		require.NoError(t, err)
	}
	must(cli.UserAdd(ctx, "root", rootPassword))
	must(cli.UserGrantRole(ctx, "root", "root"))
	for _, u := range users {
		must(cli.RoleAdd(ctx, u.Role))
		if r := u.ReadWrite; r[0] != "" {
			must(cli.RoleGrantPermission(ctx, u.Role, r[0], r[1], clientv3.PermissionType(clientv3.PermReadWrite)))
		}
		if r := u.Read; r[0] != "" {
			must(cli.RoleGrantPermission(ctx, u.Role, r[0], r[1], clientv3.PermissionType(clientv3.PermRead)))
		}
		must(cli.UserAddWithOptions(ctx, u.Name, u.Password, &clientv3.UserAddOptions{NoPassword: u.Password == ""}))
		must(cli.UserGrantRole(ctx, u.Name, u.Role))
	}
	must(cli.AuthEnable(ctx))
}
