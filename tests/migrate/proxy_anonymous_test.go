package migrate

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/cluster"
)

// The proxy has root's certificate, and authentication is enabled while it runs.
func TestProxyDoesNotLendItsCertificateToClients(t *testing.T) {
	t.Parallel()
	for name, binary := range map[string]string{"etcd": binaries.etcd, "kvd": binaries.kvd} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx := testContext(t)
			certs, err := cluster.NewCerts(t.TempDir())
			require.NoError(t, err)
			cert, key, err := certs.Client(t.TempDir(), "root")
			require.NoError(t, err)
			c := start(ctx, t, cluster.Options{Binary: binary, Members: 1, ClientTLS: certs})
			url := "http://" + testutil.LoopbackAddress(t)
			// With --to, the proxy also sends its own requests, which do use the certificate.
			runProxy(t, url, "--from", c.Endpoints()[0], "--from-cacert", certs.CA, "--from-cert", cert, "--from-key", key,
				"--to", "http://"+testutil.LoopbackAddress(t))
			anonymous := connect(t, url)
			_, err = anonymous.Put(ctx, "key", "secret")
			require.NoError(t, err)

			protect(ctx, t, c)
			_, err = anonymous.Get(ctx, "key")
			require.ErrorIs(t, err, rpctypes.ErrUserEmpty)
			_, err = anonymous.UserList(ctx)
			require.ErrorIs(t, err, rpctypes.ErrUserEmpty)
			watched := <-anonymous.Watch(ctx, "key", clientv3.WithRev(1))
			require.Empty(t, watched.Events)
			change, err := http.NewRequestWithContext(ctx, http.MethodPut, url+"/config/local/log", strings.NewReader(`{"level":"fatal"}`))
			require.NoError(t, err)
			resp, err := http.DefaultClient.Do(change)
			require.NoError(t, err)
			require.NoError(t, resp.Body.Close())
			require.NotEqual(t, http.StatusOK, resp.StatusCode, "only root may change the log level")

			root, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, Username: "root", Password: "secret", Logger: zap.NewNop()})
			require.NoError(t, err)
			defer root.Close()
			_, err = root.Get(ctx, "key")
			require.NoError(t, err)
		})
	}
}
