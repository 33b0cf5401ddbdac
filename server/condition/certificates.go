package condition

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// CertificateFile is a file with certificates, and the flag that names it.
type CertificateFile struct {
	Setting, Path string
	// Authorities marks a CA bundle. Any CA in it can verify a certificate, so the latest expiry
	// counts. For other files, the earliest expiry counts.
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
		if c, err := f.decisive(); err != nil {
			life.Error = err.Error()
		} else {
			life.LeftSeconds = int64(c.NotAfter.Sub(now).Seconds())
			life.LifetimeSeconds = int64(c.NotAfter.Sub(c.NotBefore).Seconds())
		}
		lives = append(lives, life)
	}
	return lives
}

// decisive returns the certificate that determines when the file expires; see Authorities.
func (f CertificateFile) decisive() (*x509.Certificate, error) {
	b, err := os.ReadFile(f.Path)
	if err != nil {
		return nil, err
	}
	var found *x509.Certificate
	for block, rest := pem.Decode(b); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		if found == nil || c.NotAfter.After(found.NotAfter) == f.Authorities {
			found = c
		}
	}
	if found == nil {
		return nil, errors.New("the file contains no PEM certificate")
	}
	return found, nil
}
