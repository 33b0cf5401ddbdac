package node

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// A tenant's CA can chain to the host cluster's CA, or to another tenant's, through an intermediate
// that kvd has never seen. checkCA cannot detect such an overlap. However, a client that exploits
// it must present the whole chain. The tenant's record therefore lists ("reserves") the public keys
// of its CA, and every other cluster rejects a certificate chain that passes through one of those
// keys.
//
// A CA that was set below compatibility level 5 reserves no keys, because the host cluster's own
// clients may rely on it.

func keyDigest(c *x509.Certificate) []byte {
	sum := sha256.Sum256(c.RawSubjectPublicKeyInfo)
	return sum[:]
}

// keysToReserve returns the digests of the public keys in a tenant's new client CA. They are stored
// in the tenant's reserved_ca_keys field. Other clusters then reject a certificate chain that has
// one of these keys in an intermediate CA.
func keysToReserve(v *clusterstate.View, ca []byte) (keys [][]byte) {
	if v.Level() < version.Level5 {
		return nil
	}
	for _, c := range parseBundle(ca) {
		keys = append(keys, keyDigest(c))
	}
	return keys
}

// intermediates returns a verified chain without the client's certificate and the trusted CA.
func intermediates(chain []*x509.Certificate) []*x509.Certificate {
	if len(chain) < 3 {
		return nil
	}
	return chain[1 : len(chain)-1]
}

// checkChains rejects a client if every one of its verified certificate chains has a tenant's CA as
// an intermediate. A tenant still accepts its own clients, because one of their chains has the
// tenant's CA as the root.
func checkChains(tenants []*kvdpb.Tenant, chains [][]*x509.Certificate) (err error) {
	for _, chain := range chains {
		owner := reservedBy(tenants, intermediates(chain))
		if owner == nil {
			return nil
		}
		err = fmt.Errorf("the client certificate chains to the client CA of tenant %s, and is valid only for that tenant", owner.Name)
	}
	return err
}

func reservedBy(tenants []*kvdpb.Tenant, cas []*x509.Certificate) *kvdpb.Tenant {
	for _, c := range cas {
		digest := keyDigest(c)
		for _, t := range tenants {
			if slices.ContainsFunc(t.ReservedCaKeys, func(key []byte) bool { return bytes.Equal(key, digest) }) {
				return t
			}
		}
	}
	return nil
}

// RejectTenantCAs returns a copy of the client port's configuration that rejects certificates from
// the tenants' CAs. It returns nil for nil.
func RejectTenantCAs(port *tls.Config, tenants func() []*kvdpb.Tenant) *tls.Config {
	if port == nil {
		return nil
	}
	c := port.Clone()
	c.VerifyConnection = func(state tls.ConnectionState) error {
		if err := checkChains(tenants(), state.VerifiedChains); err != nil || port.VerifyConnection == nil {
			return err
		}
		return port.VerifyConnection(state)
	}
	if port.GetConfigForClient != nil {
		c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			current, err := port.GetConfigForClient(hello)
			return RejectTenantCAs(current, tenants), err
		}
	}
	return c
}

// callerCAs returns the intermediate CAs in the caller's verified certificate chains. Making one of
// them a tenant's client CA would lock the caller out of the host cluster.
func callerCAs(ctx context.Context) (all []*x509.Certificate) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return nil
	}
	info, _ := p.AuthInfo.(credentials.TLSInfo)
	for _, chain := range info.State.VerifiedChains {
		all = append(all, intermediates(chain)...)
	}
	return all
}
