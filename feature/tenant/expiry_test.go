package tenant

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestExpiryWarningNamesIntermediateCAIfItExpiresBeforeRootCA(t *testing.T) {
	root := issue(t, "root", 1, nil, true)
	issuing := issue(t, "issuing", 2, root, true)
	issuing.cert.NotAfter = issuedAt.AddDate(0, 1, 0)
	der, err := x509.CreateCertificate(rand.Reader, issuing.cert, root.cert, issuing.key.Public(), root.key)
	require.NoError(t, err)

	tenant := &kvdpb.Tenant{ClientCa: slices.Concat(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), root.pem)}
	warning := clientCAWarning(tenant, issuedAt.AddDate(0, 2, 0))
	require.Contains(t, warning, "expired on 2030-02-01")
	require.Contains(t, warning, "CN=issuing")
	require.NotContains(t, warning, "new connections fail", "clients may send another intermediate of the root")

	with := func(other *authority) []*kvdpb.Problem {
		status := &kvdpb.TenantStatus{Tenant: &kvdpb.Tenant{ClientCa: slices.Concat(tenant.ClientCa, other.pem)}}
		return otherCAWarnings([]described{{TenantStatus: status}}, issuedAt.AddDate(0, 2, 0))
	}
	warnings := with(issue(t, "second", 4, root, true))
	require.Len(t, warnings, 1, "a second issuing CA does not help the first one's clients")
	require.Contains(t, warnings[0].What, `"CN=issuing", the CA expired on 2030-02-01`)
	require.Empty(t, with(issue(t, "issuing", 2, root, true)), "the CA was renewed")

	server := issue(t, "server", 3, issuing, false).cert
	require.Equal(t, der, expiringInChain(&tls.Certificate{Leaf: server, Certificate: [][]byte{server.Raw, der}}).Raw)
}
