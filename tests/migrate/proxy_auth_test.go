package migrate

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/cluster"
)

// protect turns authentication on, and returns a client of the user root.
func protect(ctx context.Context, t *testing.T, c *cluster.Cluster) *clientv3.Client {
	t.Helper()
	admin, err := c.Client()
	require.NoError(t, err)
	defer admin.Close()
	_, err = admin.UserAdd(ctx, "root", "secret")
	require.NoError(t, err)
	_, err = admin.UserGrantRole(ctx, "root", "root")
	require.NoError(t, err)
	_, err = admin.AuthEnable(ctx)
	require.NoError(t, err)
	secure, err := c.TLSConfig()
	require.NoError(t, err)
	root, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), TLS: secure, Username: "root", Password: "secret", Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = root.Close() })
	return root
}

// Authentication is enabled in both clusters while the proxy runs. The proxy's certificate names no
// user, so the proxy must log in to keep polling the clusters for the cutover.
func TestRunningProxyAuthenticatesAfterAuthIsEnabled(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	certs, err := cluster.NewCerts(t.TempDir())
	require.NoError(t, err)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd, ClientTLS: certs})
	next := start(ctx, t, cluster.Options{Binary: binaries.kvd, ClientTLS: certs})
	url := "http://" + testutil.LoopbackAddress(t)
	runProxy(t, url, "--user", "root:secret",
		"--from", old.Endpoints()[0], "--from-cacert", certs.CA, "--from-cert", certs.ClientCert, "--from-key", certs.ClientKey,
		"--to", next.Endpoints()[0], "--to-cacert", certs.CA, "--to-cert", certs.ClientCert, "--to-key", certs.ClientKey)
	client := connect(t, url)
	for range 10 {
		_, err := client.Put(ctx, "key", "1")
		require.NoError(t, err)
	}
	admin, err := old.Client()
	require.NoError(t, err)
	defer admin.Close()
	_, err = anyOwner().Raise(ctx, admin)
	require.NoError(t, err)
	waitFor(ctx, t, "the proxy waits", func() bool { return report(t, url).Paused })
	protect(ctx, t, old)
	root := protect(ctx, t, next)
	for range 10 {
		_, err := root.Put(ctx, "key", "1")
		require.NoError(t, err)
	}
	waitFor(ctx, t, "the proxy turns", func() bool { return report(t, url).Side == "to" })
}
