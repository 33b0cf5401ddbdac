package tenant

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

var issuedAt = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

type authority struct {
	cert *x509.Certificate
	key  ed25519.PrivateKey
	pem  []byte
}

// issue makes a certificate that is valid for a year. Equal seeds give equal keys, and a nil parent
// makes it self-signed.
func issue(t *testing.T, name string, seed byte, parent *authority, isCA bool) *authority {
	a := &authority{key: ed25519.NewKeyFromSeed(slices.Repeat([]byte{seed}, ed25519.SeedSize))}
	a.cert = &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: issuedAt, NotAfter: issuedAt.AddDate(1, 0, 0), IsCA: isCA, BasicConstraintsValid: true,
	}
	if parent == nil {
		parent = a
	}
	der, err := x509.CreateCertificate(rand.Reader, a.cert, parent.cert, a.key.Public(), parent.key)
	require.NoError(t, err)
	a.cert, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	a.pem = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	return a
}

func TestOverlapBetweenClientCAsIsDetected(t *testing.T) {
	root := issue(t, "root", 1, nil, true)
	middle := issue(t, "middle", 2, root, true)
	members := trust{bundle: []*x509.Certificate{middle.cert}}
	for want, ca := range map[string]*authority{
		"is also":          middle,
		"has the same key": issue(t, "renewed", 2, nil, true),
		"was issued by":    issue(t, "team", 3, middle, true),
		"has issued":       root,
	} {
		require.Contains(t, overlap(parseBundle(ca.pem), members, false), want)
		require.Equal(t, ca == middle, overlap(parseBundle(ca.pem), members, true) != "", want)
	}
	sibling := issue(t, "sibling", 4, root, true)
	require.Empty(t, overlap(parseBundle(sibling.pem), members, false))
	require.Empty(t, overlap(parseBundle(issue(t, "middle", 5, nil, true).pem), members, false), "only the name is the same")
	require.Contains(t, missingIssuer(sibling.pem), "CN=root")
	require.Empty(t, missingIssuer(slices.Concat(sibling.pem, root.pem)))
}

func TestClientCABundleIsNormalizedOrRejected(t *testing.T) {
	a, b := string(issue(t, "a", 1, nil, true).pem), string(issue(t, "b", 2, nil, true).pem)
	clean, err := tenantspec.CleanCA([]byte("subject=a\r\n" + strings.ReplaceAll(a, "\n", "\r\n") + "\n# renewed\n" + b))
	require.NoError(t, err)
	require.Equal(t, a+b, string(clean))
	for text, want := range map[string]string{
		a + b[:len(b)/2]:                         "only 1 of the 2 parts",
		a + b[len(b)/2:]:                         "only 1 of the 2 parts",
		a + "\ufeff" + b:                         "only 1 of the 2 parts",
		strings.Replace(a, "MI", "M!", 1) + b:    "only 1 of the 2 parts",
		string(issue(t, "c", 3, nil, false).pem): "is not a CA",
		"text":                                   "no certificate",
	} {
		_, err := tenantspec.CleanCA([]byte(text))
		require.ErrorContains(t, err, want)
	}
}

func TestExpiringTenantClientCACausesWarning(t *testing.T) {
	tenant := &kvdpb.Tenant{ClientCa: issue(t, "a", 1, nil, true).pem}
	require.Empty(t, clientCAWarning(tenant, issuedAt.AddDate(0, 10, 0)))
	require.Contains(t, clientCAWarning(tenant, issuedAt.AddDate(0, 11, 15)), "expires on 2031-01-01")
	require.Contains(t, clientCAWarning(tenant, issuedAt.AddDate(2, 0, 0)), "expired on 2031-01-01")
	require.Empty(t, clientCAWarning(&kvdpb.Tenant{}, issuedAt))
}
