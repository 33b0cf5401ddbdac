package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/certfile"
	"github.com/kvd-io/kvd/internal/diskutil"
)

const (
	// MaxValidity is the validity of a CA, and the limit for other certificates.
	MaxValidity = 3650 * 24 * time.Hour
	// backdate is how far in the past a new certificate's validity starts, so that machines whose
	// clocks are behind accept it.
	backdate = time.Hour
)

// pair is a certificate and its key. On disk, they are BASE.crt and BASE.key.
type pair struct {
	certificate *x509.Certificate
	key         crypto.Signer
}

func loadPair(base string) (*pair, error) {
	certificate, err := certfile.Read(base + ".crt")
	if err != nil {
		return nil, err
	}
	key, err := certfile.Read(base + ".key")
	if err != nil {
		return nil, err
	}
	loaded, err := tls.X509KeyPair(certificate, key)
	if err != nil {
		return nil, fmt.Errorf("%s.crt with its key: %w", base, err)
	}
	return &pair{loaded.Leaf, loaded.PrivateKey.(crypto.Signer)}, nil
}

// createPair generates a key, has ca sign a certificate for it, and writes both. A nil ca means
// that the certificate signs itself.
func createPair(base string, template *x509.Certificate, ca *pair) (*pair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	if err := diskutil.WriteAtomically(base+".key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})); err != nil {
		return nil, err
	}
	p := &pair{key: key}
	return p, p.certify(base, template, ca)
}

// certify replaces the pair's certificate with a newly signed one, in memory and on disk.
func (p *pair) certify(base string, template *x509.Certificate, ca *pair) error {
	if ca == nil {
		ca = &pair{template, p.key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.certificate, p.key.Public(), ca.key)
	if err == nil {
		p.certificate, err = x509.ParseCertificate(der)
	}
	if err != nil {
		return fmt.Errorf("sign %s.crt: %w", base, err)
	}
	return diskutil.WriteAtomically(base+".crt", p.pem())
}

func (p *pair) pem() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: p.certificate.Raw})
}

// trust writes the certificate of the CA p into the CA bundle at path, replacing an older
// certificate with the same key. It keeps any other CAs that the operator has added to the bundle.
func (p *pair) trust(path string) error {
	content, err := os.ReadFile(path)
	if err != nil && !os.IsNotExist(err) {
		return err
	}
	bundle := p.pem()
	for block, rest := pem.Decode(content); block != nil; block, rest = pem.Decode(rest) {
		other, err := x509.ParseCertificate(block.Bytes)
		if err == nil && !slices.Equal(other.RawSubjectPublicKeyInfo, p.certificate.RawSubjectPublicKeyInfo) {
			bundle = append(bundle, pem.EncodeToMemory(block)...)
		}
	}
	return diskutil.WriteAtomically(path, bundle)
}

func caTemplate(name string) *x509.Certificate {
	now := time.Now()
	return &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: now.Add(-backdate), NotAfter: now.Add(MaxValidity),
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign, BasicConstraintsValid: true, IsCA: true, MaxPathLenZero: true,
	}
}

func leafTemplate(subject pkix.Name, hosts []string, expiry time.Time, usage ...x509.ExtKeyUsage) *x509.Certificate {
	template := &x509.Certificate{
		Subject: subject, NotBefore: time.Now().Add(-backdate), NotAfter: expiry,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: usage, BasicConstraintsValid: true,
	}
	for _, host := range slices.Compact(slices.Sorted(slices.Values(hosts))) {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	return template
}
