package simulation

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"math/big"
	"net"
	"strings"
	"time"

	"github.com/kvd-io/kvd/tests/internal/whole"
)

// enablePeerTLS configures mutual TLS between the members, which must not have been started yet.
// They share one self-signed certificate, which is also their CA.
func (r *round) enablePeerTLS() {
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	template.Subject.CommonName = "peer"
	for _, m := range r.members {
		template.IPAddresses = append(template.IPAddresses, net.IPv4(127, 0, 0, byte(m.Number)))
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		r.Fail("generating a key: %v", err)
	}
	certDER, certErr := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	keyDER, keyErr := x509.MarshalECPrivateKey(key)
	if err := errors.Join(certErr, keyErr); err != nil {
		r.Fail("creating a certificate: %v", err)
	}
	certFile, keyFile := r.sharePEM("peer.crt", "CERTIFICATE", certDER), r.sharePEM("peer.key", "EC PRIVATE KEY", keyDER)
	secure := strings.NewReplacer("http://", "https://").Replace
	for _, m := range r.members {
		m.Flags = append(m.Flags, secure(r.initialCluster()),
			"--listen-peer-urls="+secure(m.PeerURL()), "--initial-advertise-peer-urls="+secure(m.PeerURL()),
			"--peer-cert-file="+certFile, "--peer-key-file="+keyFile, "--peer-trusted-ca-file="+certFile, "--peer-client-cert-auth")
	}
}

// sharePEM writes DER data as a PEM file to the disk that all simulated machines share, and returns
// the file's path.
func (r *round) sharePEM(name, kind string, der []byte) string {
	at, _ := r.Shared.Resolve(r.Shared.Root, name, false)
	file, errno := r.Shared.Create(at, false, "")
	if errno == 0 {
		errno = r.Shared.WriteAt(file, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0)
	}
	if errno != 0 {
		r.Fail("writing %s: %v", name, errno)
	}
	return whole.SharedDir + "/" + name
}
