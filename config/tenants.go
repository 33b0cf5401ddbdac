package config

import (
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// Placeholders for a tenant's name and port in --tenant-client-urls.
const (
	tenantPlaceholder = "{tenant}"
	portPlaceholder   = "{port}"
)

// Tenants configures how clients reach tenants through this member.
type Tenants struct {
	// Domain is the parent domain of the tenants' host names. It may be empty.
	Domain string
	// FirstPort and LastPort bound the range of tenant ports. They are 0 if there is no range.
	FirstPort, LastPort int
	// ClientURLs are templates for the URLs that tenants advertise. By default, the URLs are
	// derived from AdvertiseClientURLs.
	ClientURLs []string
	// CertDir holds server certificates for tenants that do not use the client port's certificate.
	CertDir string
	// AllowHostAccess accepts that the clients of a host cluster without authentication are root of
	// every tenant.
	AllowHostAccess bool
	// DiscardHostKeys lets --force-new-cluster recover the tenants without the host cluster's own
	// keys.
	DiscardHostKeys bool
}

func (c *Config) tenantOptions() []option {
	t := &c.Tenants
	return []option{
		{name: "tenant-domain", group: groupKvd, value: domain(&t.Domain),
			usage: "Parent domain of the tenants' host names: with kvd.example, the tenant team-a is team-a.kvd.example. " +
				"Names under this domain never reach the host cluster."},
		{name: "tenant-ports", group: groupKvd, value: portRange(&t.FirstPort, &t.LastPort),
			usage: "Range of dedicated tenant ports, such as 23800-24799, for clients without DNS. " +
				"They listen on the same addresses as the client port. The range must have the same size on all members."},
		{name: "tenant-client-urls", group: groupKvd, value: list(&t.ClientURLs),
			usage: "Client URLs that tenants advertise, with {tenant} for the name or {port} for the port. " +
				"By default they are derived from --advertise-client-urls."},
		{name: "tenant-cert-dir", group: groupKvd, value: text(&t.CertDir),
			usage: "Directory with NAME.crt and NAME.key for tenants that use their own server certificate instead of --cert-file."},
		{name: "tenant-allow-host-access", group: groupUnsafe, value: boolean(&t.AllowHostAccess),
			usage: "In a host cluster without authentication, allow tenants with passwords or a client CA although no client certificate is required, " +
				"and tenants without a client CA although one is. Every client of the host cluster can then read and delete every tenant."},
		{name: "force-discard-host-keys", group: groupUnsafe, value: boolean(&t.DiscardHostKeys),
			usage: "With --force-new-cluster, " +
				"recover the tenants even if this member has no replica of the host cluster's only shard, whose keys are then lost."},
	}
}

func domain(p *string) *value {
	v := text(p)
	v.set = func(s string) error {
		*p = strings.Trim(strings.TrimPrefix(strings.ToLower(strings.TrimSpace(s)), "*"), ".")
		return nil
	}
	return v
}

func portRange(first, last *int) *value {
	v := text(new(string))
	v.show = func() string {
		if *first == 0 {
			return ""
		}
		return fmt.Sprintf("%d-%d", *first, *last)
	}
	v.set = func(s string) error {
		*first, *last = 0, 0
		if s == "" {
			return nil
		}
		from, to, _ := strings.Cut(s, "-")
		for i, part := range []string{from, to} {
			n, err := strconv.ParseUint(strings.TrimSpace(part), 10, 16)
			if err != nil {
				return expected(err, "a port range, such as 23800-24799")
			}
			*[]*int{first, last}[i] = int(n)
		}
		return nil
	}
	return v
}

func (c *Config) checkTenants(wrong *problems) {
	t := &c.Tenants
	if t.Domain != "" && (net.ParseIP(t.Domain) != nil || slices.ContainsFunc(strings.Split(t.Domain, "."), func(s string) bool { return !IsLabel(s) })) {
		wrong.about("tenant-domain").addf(
			"--tenant-domain %q is not a valid domain: use a name such as kvd.example, without a scheme or port", t.Domain)
	}
	for _, u := range c.AdvertiseClientURLs {
		if _, below := t.Below(u.Host); below {
			wrong.about("tenant-domain", "advertise-client-urls").addf("%s is under --tenant-domain %s, "+
				"where all names belong to tenants: use a separate domain for tenants, such as tenants.%[2]s", u.String(), t.Domain)
		}
	}
	if t.FirstPort > t.LastPort || (t.FirstPort <= 0 && t.LastPort != 0) {
		wrong.about("tenant-ports").addf("--tenant-ports %d-%d is not a valid port range", t.FirstPort, t.LastPort)
	}
	for _, u := range slices.Concat(c.ListenClientURLs, c.ListenClientHTTPURLs, c.ListenMetricsURLs, c.ListenPeerURLs) {
		if port, _ := strconv.Atoi(u.Port()); port != 0 && port >= t.FirstPort && port <= t.LastPort {
			wrong.about("tenant-ports").addf("--tenant-ports %d-%d includes the port of %s", t.FirstPort, t.LastPort, u.String())
		}
	}
	for _, pattern := range t.ClientURLs {
		filled := fill(pattern, "name", 1)
		if u, err := url.Parse(filled); err != nil || filled == pattern || u.Port() == "" || (u.Scheme != "http" && u.Scheme != "https") {
			wrong.about("tenant-client-urls").addf("--tenant-client-urls: %q must be a URL that has a port and contains %s or "+
				"%s, such as https://%[2]s.kvd.example:2379", pattern, tenantPlaceholder, portPlaceholder)
		}
	}
}

// IsLabel reports whether s is a valid lowercase DNS label.
func IsLabel(s string) bool {
	odd := func(r rune) bool { return r != '-' && (r < '0' || r > '9') && (r < 'a' || r > 'z') }
	return s != "" && len(s) <= 63 && s[0] != '-' && s[len(s)-1] != '-' && !strings.ContainsFunc(s, odd)
}

// Below reports whether host, which may include a port, is a subdomain of Domain, and returns the
// part before the domain. That part need not be an existing or even a valid tenant name.
func (t *Tenants) Below(host string) (name string, below bool) {
	if t.Domain == "" {
		return "", false
	}
	host, _, _ = strings.Cut(host, ":")
	return strings.CutSuffix(strings.ToLower(strings.TrimRight(host, ".")), "."+t.Domain)
}

// Ports returns the number of ports in the tenant port range.
func (t *Tenants) Ports() int {
	if t.FirstPort == 0 {
		return 0
	}
	return t.LastPort - t.FirstPort + 1
}

// Port returns the port at a 1-based position in the range, or 0 if the position is out of range.
func (t *Tenants) Port(place uint32) int {
	if place == 0 || int64(place) > int64(t.Ports()) {
		return 0
	}
	return t.FirstPort + int(place) - 1
}

// TenantURLs returns the URLs at which this member serves a tenant. place is the position of the
// tenant's port, as for Tenants.Port.
func (c *Config) TenantURLs(name string, place uint32) (all []string) {
	t, port := &c.Tenants, c.Tenants.Port(place)
	patterns := t.ClientURLs
	for _, u := range c.AdvertiseClientURLs {
		switch {
		case len(t.ClientURLs) > 0 || u.Port() == "" || strings.HasPrefix(u.Scheme, "unix"):
		case port != 0:
			patterns = append(patterns, u.Scheme+"://"+net.JoinHostPort(u.Hostname(), portPlaceholder))
		case t.Domain != "":
			patterns = append(patterns, u.Scheme+"://"+net.JoinHostPort(tenantPlaceholder+"."+t.Domain, u.Port()))
		}
	}
	for _, pattern := range patterns {
		if one := fill(pattern, name, port); (port != 0 || !strings.Contains(pattern, portPlaceholder)) && !slices.Contains(all, one) {
			all = append(all, one)
		}
	}
	return all
}

func fill(pattern, name string, port int) string {
	return strings.NewReplacer(tenantPlaceholder, name, portPlaceholder, strconv.Itoa(port)).Replace(pattern)
}

// ListenTenant opens a tenant's port at each address of the client port, as ListenClients does.
func (c *Config) ListenTenant(port int) ([]Listener, error) {
	var urls []url.URL
	for _, u := range c.ListenClientURLs {
		if !strings.HasPrefix(u.Scheme, "unix") {
			u.Host = net.JoinHostPort(u.Hostname(), strconv.Itoa(port))
			urls = append(urls, u)
		}
	}
	return c.listenPlain("tenant's client", urls)
}
