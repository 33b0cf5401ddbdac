package tenant

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestTenantNamesAreCheckedAgainstThePresentedCertificate(t *testing.T) {
	dir := t.TempDir()
	own := testutil.NewCA(t, "own", "own.kvd.example")
	for _, name := range []string{"own", "misfiled"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name+".crt"), own.PEM, 0o600))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name+".key"), own.KeyPEM, 0o600))
	}
	tenants := []*kvdpb.Tenant{{Name: "a"}, {Name: "own"}, {Name: "misfiled"}, {Name: "port", Port: 1}, {Name: "gone", State: kvdpb.Tenant_DELETED}, nil}
	uncovered := func(hosts ...string) map[uint32]string {
		invocation, err := config.Parse(strings.Fields("--advertise-client-urls=https://m1.example:2379 "+
			"--tenant-domain=kvd.example --tenant-ports=3000-3009 --tenant-cert-dir="+dir), nil)
		require.NoError(t, err)
		common := testutil.NewCA(t, "m1", hosts...)
		pair, err := tls.X509KeyPair(common.PEM, common.KeyPEM)
		require.NoError(t, err)
		c := &Config{Flags: invocation.Config, TLS: &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &pair, nil }}}
		return c.uncoveredHosts(func(n uint32) *kvdpb.Tenant { return tenants[n] }, []uint32{0, 1, 2, 3, 4, 5})
	}
	require.Equal(t, map[uint32]string{0: "a.kvd.example", 2: "misfiled.kvd.example"}, uncovered("m1.example"))
	require.Equal(t, map[uint32]string{2: "misfiled.kvd.example", 3: "m1.example"}, uncovered("*.kvd.example"))
}
