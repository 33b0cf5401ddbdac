package store

import (
	"crypto/x509"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// The system's roots are loaded only once, so this test repeats itself in a process without them.
func TestSystemWithoutRootCertificatesTrustsPublicCAs(t *testing.T) {
	const marker = "KVD_TEST_NO_ROOTS"
	if os.Getenv(marker) == "" {
		none := filepath.Join(t.TempDir(), "none")
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), marker+"=1", "SSL_CERT_FILE="+none, "SSL_CERT_DIR="+none)
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return
	}
	cleanEnvironment(t)
	transport, err := newTransport()
	require.NoError(t, err)
	for root := range bundle.Roots() {
		cert, err := x509.ParseCertificate(root.Certificate)
		require.NoError(t, err)
		if cert.Subject.CommonName != "Amazon Root CA 1" {
			continue
		}
		_, err = cert.Verify(x509.VerifyOptions{Roots: transport.TLSClientConfig.RootCAs, CurrentTime: cert.NotBefore})
		require.NoError(t, err)
		_, err = cert.Verify(x509.VerifyOptions{CurrentTime: cert.NotBefore})
		require.Error(t, err, "connections other than those to S3 do not trust these roots")
		return
	}
	t.Fatal("Amazon's root certificate is not built in")
}
