package certexpiry

import (
	"bytes"
	"crypto/x509"
	"slices"
)

func byExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// OfChain returns the certificate of a chain that expires first, or nil for an empty chain.
func OfChain(chain []*x509.Certificate) *x509.Certificate {
	if len(chain) == 0 {
		return nil
	}
	return slices.MinFunc(chain, byExpiry)
}

// OfBundle returns the issuing CA of a bundle that expires last, or nil for an empty bundle.
//
// A bundle holds old and new CAs during a rotation, so one valid CA is enough. A CA that has signed
// an intermediate CA in the bundle does not count, because the clients' certificates are issued by
// the intermediate.
func OfBundle(bundle []*x509.Certificate) *x509.Certificate {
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
