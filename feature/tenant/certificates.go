package tenant

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/internal/certfile"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// expiresSoon is how long before its expiry a certificate causes a warning. For a short-lived
// certificate, the warning starts only in the last quarter of its lifetime. The same rule applies
// to the members' certificates.
const expiresSoon = 30 * 24 * time.Hour

// expiry returns warning text for a certificate that has expired or expires soon, and "" for any
// other certificate.
func expiry(c *x509.Certificate, now time.Time) string {
	date := c.NotAfter.UTC().Format("2006-01-02 15:04 MST")
	switch left := c.NotAfter.Sub(now); {
	case left <= 0 && c.IsCA:
		return "expired on " + date + ", so certificates that depend on that CA are rejected"
	case left <= 0:
		return "expired on " + date + ", so new connections fail"
	case left < min(expiresSoon, c.NotAfter.Sub(c.NotBefore)/4):
		return "expires on " + date
	}
	return ""
}

// expiringCA returns the CA whose expiry is reported for a tenant; nil if the tenant has no CA.
func expiringCA(t *kvdpb.Tenant) *x509.Certificate {
	return certfile.BundleExpiry(parseBundle(t.ClientCa))
}

// expiringInChain returns the certificate of a server's chain that expires first.
func expiringInChain(own *tls.Certificate) *x509.Certificate {
	chain := []*x509.Certificate{own.Leaf}
	for _, der := range own.Certificate[1:] {
		if c, err := x509.ParseCertificate(der); err == nil {
			chain = append(chain, c)
		}
	}
	return certfile.ChainExpiry(chain)
}

func clientCAWarning(t *kvdpb.Tenant, now time.Time) string {
	if ca := expiringCA(t); ca != nil && expiry(ca, now) != "" {
		return fmt.Sprintf("its client CA %s: renew %.80q, or remove it if another CA has replaced it, and set the file with --client-ca",
			expiry(ca, now), ca.Subject)
	}
	return ""
}

// otherCAWarnings reports the expiring CAs in the tenants' CA files that clientCAWarning ignores,
// unless the file also has a renewed certificate with the same subject. They are only warnings,
// because such a CA may be left over from a rotation and have no clients.
func otherCAWarnings(all []described, now time.Time) (warnings []*kvdpb.Problem) {
	for _, d := range all {
		bundle := parseBundle(d.Tenant.ClientCa)
		i := slices.IndexFunc(bundle, func(ca *x509.Certificate) bool {
			return !slices.ContainsFunc(bundle, func(c *x509.Certificate) bool {
				return bytes.Equal(c.RawSubject, ca.RawSubject) && expiry(c, now) == ""
			})
		})
		if i >= 0 && d.Tenant.State == kvdpb.Tenant_SERVING && clientCAWarning(d.Tenant, now) == "" {
			warnings = append(warnings, &kvdpb.Problem{
				Kind:   kvdpb.Problem_TENANT_IN_TROUBLE,
				What:   fmt.Sprintf("tenant %s: for clients of %.80q, the CA %s", d.Tenant.Name, bundle[i].Subject, expiry(bundle[i], now)),
				Advice: "renew that CA, or remove it if no client uses it, and set the file with --client-ca",
			})
		}
	}
	return firstProblems(warnings, "have an expiring client CA")
}

// serverCertificate loads a tenant's certificate from --tenant-cert-dir; nil if it has none there.
func (c *Config) serverCertificate(tenant string) (*tls.Certificate, error) {
	dir := c.Flags.Tenants.CertDir
	if dir == "" {
		return nil, nil
	}
	path := filepath.Join(dir, tenant)
	if _, err := os.Stat(path + ".crt"); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	own, err := tls.LoadX509KeyPair(path+".crt", path+".key")
	if err == nil && own.Leaf == nil {
		own.Leaf, err = x509.ParseCertificate(own.Certificate[0])
	}
	if err != nil {
		return nil, err
	}
	return &own, nil
}

// serverCertificateWarnings checks this host's server certificates for the tenants with the given
// numbers. It returns a warning, by tenant number, for each certificate that cannot be loaded, has
// expired or expires soon.
func (c *Config) serverCertificateWarnings(numbers []uint32, now time.Time) map[uint32]string {
	warnings := map[uint32]string{}
	v := c.HostCluster.View()
	for _, number := range numbers {
		t := v.Tenant(number)
		if t == nil || t.State != kvdpb.Tenant_SERVING {
			continue
		}
		switch own, err := c.serverCertificate(t.Name); {
		case err != nil:
			warnings[number] = "its certificate in --tenant-cert-dir cannot be loaded, so new connections fail: " + err.Error()
		case own != nil && expiry(expiringInChain(own), now) != "":
			warnings[number] = "its certificate in --tenant-cert-dir " + expiry(expiringInChain(own), now)
		}
	}
	return warnings
}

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
func coverageWarnings(all []described, reports hostReports) (warnings []*kvdpb.Problem) {
	for _, d := range all {
		if gap, ok := reports.uncovered[d.Tenant.Number]; ok {
			warnings = append(warnings, &kvdpb.Problem{
				Kind: kvdpb.Problem_TENANT_IN_TROUBLE, What: fmt.Sprintf("tenant %s: %s", d.Tenant.Name, gap), Advice: coverageAdvice,
			})
		}
	}
	return firstProblems(warnings, "have a name that the server certificate lacks")
}
