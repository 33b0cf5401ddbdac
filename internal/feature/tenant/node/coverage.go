package node

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const coverageAdvice = "add the name to the client port's certificate, for example under sans in cluster.yaml before kvctl cert renew, " +
	"or put a certificate for the tenant into --tenant-cert-dir (docs/tenants.md#route-by-dns-name)"

// uncoveredHosts returns, by tenant number, a host in the tenant's URLs for which this member's
// certificate is not valid. Clients do not verify a generated certificate, so it is not checked.
func (c *Config) uncoveredHosts(tenant func(number uint32) *kvdpb.Tenant, numbers []uint32) map[uint32]string {
	if c.TLS == nil || c.TLS.GetCertificate == nil || c.Flags.ClientAutoTLS {
		return nil
	}
	pair, err := c.TLS.GetCertificate(&tls.ClientHelloInfo{})
	if err != nil {
		return nil // the member's status reports an unreadable certificate
	}
	common, err := x509.ParseCertificate(pair.Certificate[0])
	if err != nil {
		return nil
	}
	uncovered := map[uint32]string{}
	for _, number := range numbers {
		t := tenant(number)
		if t == nil || t.State != kvdpb.Tenant_SERVING {
			continue
		}
		presented := common
		if own, err := c.serverCertificate(t.Name); err != nil {
			continue // serverCertificateWarnings reports it
		} else if own != nil {
			presented = own.Leaf
		}
		for _, text := range c.Flags.TenantURLs(t.Name, t.Port) {
			if u, err := url.Parse(text); err == nil && u.Scheme == "https" && presented.VerifyHostname(u.Hostname()) != nil {
				uncovered[number] = u.Hostname()
			}
		}
	}
	return uncovered
}

// coverageGap is a host name of a tenant, and the members whose certificates lack a name of it.
type coverageGap struct {
	host    string
	members []string
}

func (g coverageGap) String() string {
	return fmt.Sprintf("the server certificate of %s is not valid for %s, so clients that verify it cannot connect",
		strings.Join(slices.Sorted(slices.Values(g.members)), ", "), g.host)
}

// coverageWarnings reports the tenants whose URLs clients cannot verify. They are only warnings,
// because a proxy may present another certificate, and clients may use other names.
func coverageWarnings(all []described, reports answers) (warnings []*kvdpb.Problem) {
	for _, d := range all {
		if gap, ok := reports.uncovered[d.Tenant.Number]; ok {
			warnings = append(warnings, &kvdpb.Problem{
				Kind: kvdpb.Problem_TENANT_IN_TROUBLE, What: fmt.Sprintf("tenant %s: %s", d.Tenant.Name, gap), Advice: coverageAdvice,
			})
		}
	}
	return firstProblems(warnings, "have a name that the server certificate lacks")
}
