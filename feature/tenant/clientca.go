package tenant

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"slices"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/kvd-io/kvd/internal/certfile"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// parseBundle returns the readable certificates of a PEM bundle.
func parseBundle(text []byte) (all []*x509.Certificate) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			all = append(all, c)
		}
	}
	return all
}

// selfIssued recognizes root certificates without the cost of verifying a signature.
func selfIssued(c *x509.Certificate) bool {
	return bytes.Equal(c.RawIssuer, c.RawSubject) && (len(c.AuthorityKeyId) == 0 || bytes.Equal(c.AuthorityKeyId, c.SubjectKeyId))
}

// missingIssuer returns the name of an issuer that a CA bundle refers to but does not contain, or
// "" if there is none. Without the issuer, kvd cannot tell which root such a CA chains to.
func missingIssuer(text []byte) string {
	bundle := parseBundle(text)
	for _, c := range bundle {
		if !selfIssued(c) && !slices.ContainsFunc(bundle, func(parent *x509.Certificate) bool { return certfile.IssuedBy(c, parent) }) {
			return fmt.Sprintf("%.80q", c.Issuer)
		}
	}
	return ""
}

// trust is the set of CAs that the host cluster, or one tenant, accepts certificates from.
type trust struct {
	// tenant is nil if the CAs are those that the host cluster's members trust.
	tenant *kvdpb.Tenant
	bundle []*x509.Certificate
}

// trusts returns the CAs that the host cluster's members trust, followed by the client CAs of all
// tenants in service.
func (c *Config) trusts(v *clusterstate.View) []trust {
	all := []trust{{}}
	for _, path := range []string{c.Flags.ClientTLS.TrustedCAFile, c.Flags.PeerTLS.TrustedCAFile} {
		if text, err := os.ReadFile(path); err == nil {
			all[0].bundle = append(all[0].bundle, parseBundle(text)...)
		}
	}
	for _, t := range v.Tenants() {
		if t.State == kvdpb.Tenant_SERVING && len(t.ClientCa) > 0 {
			all = append(all, trust{t, parseBundle(t.ClientCa)})
		}
	}
	return all
}

// overlap explains why one client certificate could be valid under both bundles, or returns "" if
// none could. With identicalOnly, it checks only whether both contain the same certificate.
func overlap(own []*x509.Certificate, other trust, identicalOnly bool) string {
	whose := func() string {
		if other.tenant == nil {
			return "a CA that the members trust"
		}
		return "the CA of tenant " + other.tenant.Name
	}
	for _, a := range own {
		for _, b := range other.bundle {
			switch {
			case a.Equal(b):
				return "is also " + whose()
			case identicalOnly:
			case bytes.Equal(a.RawSubjectPublicKeyInfo, b.RawSubjectPublicKeyInfo):
				return "has the same key as " + whose()
			case !selfIssued(a) && certfile.IssuedBy(a, b):
				return "was issued by " + whose()
			case !selfIssued(b) && certfile.IssuedBy(b, a):
				return "has issued " + whose()
			}
		}
	}
	return ""
}

// checkAccess rejects the tenant record t if it would let the tenant's clients access another
// cluster. The parameter replaced is the number of the tenant that t replaces, or 0. The check
// ignores that tenant. The parameter given holds the settings in the request.
func (c *Config) checkAccess(
	ctx context.Context, v *clusterstate.View, t *kvdpb.Tenant, replaced uint32, given *kvdpb.TenantSettings,
) error {
	if err := c.checkHostAccess(v, t, v.Tenant(cmp.Or(replaced, t.Number))); err != nil {
		return err
	}
	return c.checkCA(ctx, v, t, replaced, given)
}

// checkCA rejects a tenant's client CA if it overlaps with the CAs of the host cluster or of
// another tenant. With such an overlap, one certificate for the user root would be valid in both
// clusters.
//
// The check is weaker if the request keeps the tenant's existing CA: it then rejects only a CA
// certificate that another cluster also has. An older release may have accepted an overlapping CA,
// and undeleting or restoring such a tenant must keep working. The cluster's status reports these
// overlaps instead.
func (c *Config) checkCA(
	ctx context.Context, v *clusterstate.View, t *kvdpb.Tenant, replaced uint32, given *kvdpb.TenantSettings,
) error {
	own := parseBundle(t.ClientCa)
	if len(own) == 0 {
		return nil
	}
	all := c.trusts(v)
	if given.GetClientCa() != nil {
		all[0].bundle = append(all[0].bundle, callerCAs(ctx)...)
	}
	for _, other := range all {
		if other.tenant != nil && (other.tenant.Number == t.Number || other.tenant.Number == replaced) {
			continue
		}
		if why := overlap(own, other, given.GetClientCa() == nil); why != "" {
			return refused("the client CA %s, so one certificate could be valid for both: pass an independent CA to --client-ca", why)
		}
	}
	return nil
}

// overlappingCAProblems reports overlaps that checkCA has not prevented, for example because the
// members' CA file has changed.
func (c *Config) overlappingCAProblems(v *clusterstate.View) (problems []*kvdpb.Problem) {
	all := c.trusts(v)
	for i, one := range all {
		for _, earlier := range all[:i] {
			if why := overlap(one.bundle, earlier, false); why != "" {
				problems = append(problems, &kvdpb.Problem{
					Kind: kvdpb.Problem_TENANTS_NOT_ISOLATED,
					What: fmt.Sprintf("tenant %s: its client CA %s, so one certificate could be valid for both", one.tenant.Name,
						why),
					Advice: "issue the tenant's client certificates from an independent CA, " +
						"and set that CA with kvctl tenant set --client-ca",
				})
				break
			}
		}
	}
	return problems
}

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
func keysToReserve(ca []byte) (keys [][]byte) {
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
