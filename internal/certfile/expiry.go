package certfile

import (
	"bytes"
	"crypto/x509"
	"slices"
)

func byExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// ChainExpiry returns the certificate of a chain that expires first, or nil for an empty chain. It
// ignores CAs that are left over from a rotation.
func ChainExpiry(chain []*x509.Certificate) *x509.Certificate {
	if len(chain) == 0 {
		return nil
	}
	leftover := func(c *x509.Certificate) bool { return c != chain[0] && c.IsCA && !needed(c, chain) }
	return slices.MinFunc(slices.DeleteFunc(slices.Clone(chain), leftover), byExpiry)
}

// needed reports whether a chain has a certificate whose longest-lived issuer is ca.
func needed(ca *x509.Certificate, chain []*x509.Certificate) bool {
	return slices.ContainsFunc(chain, func(c *x509.Certificate) bool {
		return c != ca && IssuedBy(c, ca) && !slices.ContainsFunc(chain, func(other *x509.Certificate) bool {
			return other.NotAfter.After(ca.NotAfter) && IssuedBy(c, other)
		})
	})
}

// BundleExpiry returns the issuing CA of a bundle that expires last, or nil for an empty bundle.
//
// A bundle holds old and new CAs during a rotation, so one valid CA is enough. A CA that has signed
// an intermediate CA in the bundle does not count, because the intermediate probably issues the
// clients' certificates. The bundle cannot prove that, since clients may send another intermediate.
// A report must therefore name the CA, and must not claim that all connections fail.
func BundleExpiry(bundle []*x509.Certificate) *x509.Certificate {
	issuing := slices.DeleteFunc(slices.Clone(bundle), func(parent *x509.Certificate) bool {
		return slices.ContainsFunc(bundle, func(c *x509.Certificate) bool {
			return c.IsCA && !bytes.Equal(c.RawSubject, parent.RawSubject) && IssuedBy(c, parent)
		})
	})
	if len(issuing) == 0 { // the CAs have signed each other
		issuing = bundle
	}
	if len(issuing) == 0 {
		return nil
	}
	return slices.MaxFunc(issuing, byExpiry)
}

// IssuedBy reports whether parent has signed c.
func IssuedBy(c, parent *x509.Certificate) bool {
	return bytes.Equal(c.RawIssuer, parent.RawSubject) &&
		parent.CheckSignature(c.SignatureAlgorithm, c.RawTBSCertificate, c.Signature) == nil
}
