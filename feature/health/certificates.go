package health

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"time"

	"github.com/kvd-io/kvd/internal/certfile"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// CertificateFile is a file with certificates, and the flag that names it.
type CertificateFile struct {
	Setting, Path string
	// Authorities is true if the file is a CA bundle. A bundle counts as expired when the last of
	// its issuing CAs expires. Any other file expires with its earliest certificate.
	Authorities bool
}

// Certificates returns the remaining validity of each certificate file. It skips entries with an
// empty path.
func Certificates(files []CertificateFile, now time.Time) []*kvdpb.CertificateLife {
	var lives []*kvdpb.CertificateLife
	for _, f := range files {
		if f.Path == "" {
			continue
		}
		life := &kvdpb.CertificateLife{Setting: f.Setting, Path: f.Path}
		if c, err := f.expiringCertificate(); err != nil {
			life.Error = err.Error()
		} else {
			life.LeftSeconds = int64(c.NotAfter.Sub(now).Seconds())
			life.LifetimeSeconds = int64(c.NotAfter.Sub(c.NotBefore).Seconds())
			// A self-signed server certificate is often marked as a CA too.
			if f.Authorities || c.IsCA && len(c.DNSNames)+len(c.IPAddresses) == 0 {
				life.CaSubject = c.Subject.String()
			}
		}
		lives = append(lives, life)
	}
	return lives
}

// expiringCertificate returns the certificate that determines when the file expires; see
// Authorities.
func (f CertificateFile) expiringCertificate() (*x509.Certificate, error) {
	b, err := os.ReadFile(f.Path)
	if err != nil {
		return nil, err
	}
	var all []*x509.Certificate
	for block, rest := pem.Decode(b); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		all = append(all, c)
	}
	switch {
	case len(all) == 0:
		return nil, errors.New("the file contains no PEM certificate")
	case f.Authorities:
		return certfile.BundleExpiry(all), nil
	}
	return certfile.ChainExpiry(all), nil
}
