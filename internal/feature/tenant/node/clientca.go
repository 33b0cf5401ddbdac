package node

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"slices"

	"github.com/kvd-io/kvd/internal/net/certfile"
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
