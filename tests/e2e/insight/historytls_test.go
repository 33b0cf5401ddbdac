package insight

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

func TestKvctlReadsCompactedRevisionWithClientCertificate(t *testing.T) {
	certs, err := cluster.NewCerts(t.TempDir())
	require.NoError(t, err)
	o := start(t, cluster.Options{Members: 1, ClientTLS: certs, Args: []string{"--unsafe-no-fsync"}})
	require.Eventually(t, func() bool {
		resp, err := o.admin.Status(t.Context(), &kvdpb.StatusRequest{})
		return err == nil && resp.HistoryFrom != nil
	}, testcluster.Timeout, 50*time.Millisecond)
	put, err := o.cli.Put(t.Context(), "k", "earlier")
	require.NoError(t, err)
	gone, err := o.cli.Delete(t.Context(), "k")
	require.NoError(t, err)
	_, err = o.cli.Compact(t.Context(), gone.Header.Revision)
	require.NoError(t, err)
	require.Contains(t, o.run(t, "get", "k", "--rev", fmt.Sprint(put.Header.Revision),
		"--cacert", certs.CA, "--cert", certs.ClientCert, "--key", certs.ClientKey), "earlier")
}
