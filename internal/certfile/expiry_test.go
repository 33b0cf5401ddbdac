package certfile

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// newCA returns a CA certificate. A name always has the same key.
func newCA(t *testing.T, name, issuer string, expires int) *x509.Certificate {
	key := func(name string) ed25519.PrivateKey {
		seed := sha256.Sum256([]byte(name))
		return ed25519.NewKeyFromSeed(seed[:])
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotAfter: time.Date(expires, 1, 1, 0, 0, 0, 0, time.UTC), IsCA: true, BasicConstraintsValid: true,
	}
	parent := &x509.Certificate{Subject: pkix.Name{CommonName: issuer}}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key(name).Public(), key(issuer))
	require.NoError(t, err)
	c, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return c
}

func TestChainExpiresWithFirstCertAndBundleWithLastIssuingCA(t *testing.T) {
	root, middle := newCA(t, "root", "root", 2050), newCA(t, "middle", "root", 2040)
	old, renewed := newCA(t, "issuing", "middle", 2030), newCA(t, "issuing 2", "middle", 2035)
	for name, c := range map[string]struct {
		bundle []*x509.Certificate
		year   int
	}{
		"root":                {[]*x509.Certificate{root}, 2050},
		"renewed root":        {[]*x509.Certificate{root, newCA(t, "root", "root", 2060)}, 2060},
		"rotation of roots":   {[]*x509.Certificate{newCA(t, "other", "other", 2020), root}, 2050},
		"chain":               {[]*x509.Certificate{old, middle, root}, 2030},
		"root first":          {[]*x509.Certificate{root, middle, old}, 2030},
		"rotation in a chain": {[]*x509.Certificate{old, renewed, middle, root}, 2035},
		"cross-signed":        {[]*x509.Certificate{newCA(t, "a", "b", 2031), newCA(t, "b", "a", 2032)}, 2032},
	} {
		require.Equal(t, c.year, BundleExpiry(c.bundle).NotAfter.Year(), name)
	}
	leaf, extended := newCA(t, "server", "issuing", 2045), newCA(t, "issuing", "middle", 2036)
	require.Equal(t, old, ChainExpiry([]*x509.Certificate{leaf, old, middle, root}))
	require.Equal(t, extended, ChainExpiry([]*x509.Certificate{leaf, old, extended, middle}), "the old copy is not needed")
	require.Equal(t, renewed, ChainExpiry([]*x509.Certificate{newCA(t, "server", "issuing 2", 2045), old, renewed}), "the old CA is not needed")
	require.Nil(t, BundleExpiry(nil))
	require.Nil(t, ChainExpiry(nil))
}
