package testutil

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Cert is a certificate for both server and client use, with its key.
type Cert struct {
	tls.Certificate
	// Pool trusts only this certificate.
	Pool *x509.CertPool
	// PEM and KeyPEM are the certificate and its private key in PEM format.
	PEM, KeyPEM []byte
}

// NewCA creates a self-signed certificate authority, which can also serve the given hosts.
func NewCA(t testing.TB, name string, hosts ...string) *Cert {
	t.Helper()
	return createCert(t, nil, name, hosts)
}

// Issue creates a certificate for host names or IP addresses that is signed by ca.
func (ca *Cert) Issue(t testing.TB, name string, hosts ...string) *Cert {
	t.Helper()
	return createCert(t, ca, name, hosts)
}

func createCert(t testing.TB, ca *Cert, name string, hosts []string) *Cert {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IsCA: ca == nil, BasicConstraintsValid: true,
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	if ca == nil {
		template.KeyUsage |= x509.KeyUsageCertSign | x509.KeyUsageCRLSign
		ca = &Cert{Certificate: tls.Certificate{Leaf: template, PrivateKey: key}}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.Leaf, key.Public(), ca.PrivateKey)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	c := &Cert{
		Pool:   x509.NewCertPool(),
		PEM:    pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		KeyPEM: pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}),
	}
	c.Certificate, err = tls.X509KeyPair(c.PEM, c.KeyPEM)
	require.NoError(t, err)
	c.Pool.AddCert(c.Leaf)
	return c
}
