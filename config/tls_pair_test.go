package config

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/testutil"
)

func TestLastValidKeyPairIsUsedWhileFilesAreReplaced(t *testing.T) {
	dir, ca := t.TempDir(), testutil.NewCA(t, "ca")
	cert, key := filepath.Join(dir, "crt"), filepath.Join(dir, "key")
	write := func(path string, content []byte) { require.NoError(t, os.WriteFile(path, content, 0o600)) }
	old, next := ca.Issue(t, "old"), ca.Issue(t, "next")
	write(cert, old.PEM)
	write(key, old.KeyPEM)
	cfg := parse(t, "--listen-peer-urls=https://127.0.0.1:0", "--peer-cert-file="+cert, "--peer-key-file="+key)
	require.NoError(t, cfg.SetupTLS(zap.NewNop()))
	server, err := cfg.PeerServerTLS()
	require.NoError(t, err)
	client, err := cfg.PeerClientTLS()
	require.NoError(t, err)
	expect := func(step string, want *testutil.Cert) {
		served, err := server.GetCertificate(&tls.ClientHelloInfo{})
		require.NoError(t, err, step)
		presented, err := client.GetClientCertificate(&tls.CertificateRequestInfo{})
		require.NoError(t, err, step)
		require.True(t, want.Leaf.Equal(served.Leaf) && want.Leaf.Equal(presented.Leaf), step)
	}

	write(cert, next.PEM[:100])
	expect("half written", old)
	write(cert, next.PEM)
	expect("the key is still the old one", old)
	write(key, next.KeyPEM)
	expect("both are replaced", next)
	require.NoError(t, os.Remove(cert))
	expect("missing", next)
}
