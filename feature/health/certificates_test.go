package health

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCertificateValidityIsReported(t *testing.T) {
	now := time.Now().Truncate(time.Second)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	write := func(name string, days ...int) string {
		var content []byte
		for _, d := range days {
			template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: now.AddDate(0, 0, -1), NotAfter: now.Add(time.Duration(d) * day)}
			der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
			require.NoError(t, err)
			content = append(content, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
		}
		path := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.WriteFile(path, content, 0o600))
		return path
	}
	lives := Certificates([]CertificateFile{
		{Setting: "cert-file", Path: write("chain", 30, 10, 20)},
		{Setting: "peer-cert-file"},
		{Setting: "trusted-ca-file", Path: write("bundle", -5, 300, 20), Authorities: true},
		{Setting: "client-cert-file", Path: write("empty")},
		{Setting: "peer-trusted-ca-file", Path: "/nonexistent"},
	}, now)
	require.Len(t, lives, 4)
	require.EqualValues(t, 10*daily, lives[0].LeftSeconds, "a chain ends with its first certificate")
	require.InDelta(t, 11*daily, lives[0].LifetimeSeconds, 2*hour)
	require.EqualValues(t, 300*daily, lives[1].LeftSeconds, "one authority of a bundle is enough")
	require.Contains(t, lives[2].Error, "no PEM certificate")
	require.Contains(t, lives[3].Error, "no such file")
}
