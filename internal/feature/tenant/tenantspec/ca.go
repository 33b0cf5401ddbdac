package tenantspec

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
)

// maxCABytes limits the total size of the client CA certificates that are stored for one tenant.
const maxCABytes = 8 << 10

// CleanCA validates a PEM bundle of CAs, and returns it without the text between the
// certificates.
func CleanCA(text []byte) (clean []byte, err error) {
	if len(text) > 4*maxCABytes {
		return nil, fmt.Errorf("the client CA is too large: %d bytes (maximum: %d)", len(text), maxCABytes)
	}
	blocks := 0
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		blocks++
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("the client CA contains a %.40s block that is not a certificate: %w", block.Type, err)
		}
		if !c.IsCA && c.Version >= 3 { // older certificates have no basic constraints
			return nil, fmt.Errorf("the certificate %.80q is not a CA: use the certificate of the CA that signs the client certificates", c.Subject)
		}
		clean = append(clean, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: block.Bytes})...)
	}
	// Count the PEM markers to detect unreadable blocks, because pem.Decode silently skips such
	// blocks.
	parts := max(bytes.Count(text, []byte("---BEGIN")), bytes.Count(text, []byte("---END")))
	switch {
	case blocks == 0 && len(text) > 0:
		return nil, errors.New("the client CA contains no certificate in PEM format")
	case blocks < parts:
		return nil, fmt.Errorf("only %d of the %d parts of the client CA are readable: the others are truncated, indented or corrupt", blocks, parts)
	case len(clean) > maxCABytes:
		return nil, fmt.Errorf("the client CA is too large: %d bytes (maximum: %d)", len(clean), maxCABytes)
	}
	return clean, nil
}
