package config

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/internal/textutil"
)

// Standby says how this member connects to the sources of standbys.
type Standby struct {
	// Of is the source in --standby-of. It has no endpoints without that setting.
	Of           Context
	ContextsFile string
}

func (c *Config) standbyOptions() []option {
	of := &c.Standby.Of
	return []option{
		{name: "standby-of", group: groupKvd, value: list((*[]string)(&of.Endpoints)),
			usage: "Client URLs of an etcd or kvd cluster. A new cluster becomes a read-only standby that follows it, " +
				"with history and continuous backup. Set it on all members."},
		{name: "standby-cacert", group: groupKvd, value: text(&of.CACert),
			usage: "CA bundle for verifying the certificates of the cluster in --standby-of."},
		{name: "standby-cert", group: groupKvd, value: text(&of.Cert),
			usage: "Client certificate file for the cluster in --standby-of."},
		{name: "standby-key", group: groupKvd, value: text(&of.Key),
			usage: "Client key file for the cluster in --standby-of."},
		{name: "standby-user", group: groupKvd, value: text(&of.User),
			usage: "User with the root role in the cluster in --standby-of."},
		{name: "standby-password-file", group: groupKvd, value: text(&of.PasswordFile),
			usage: "File with the password of --standby-user."},
		{name: "standby-contexts-file", group: groupKvd, value: text(&c.Standby.ContextsFile),
			usage: "File in the format of kvctl's contexts, with the sources that kvctl standby start can name. It is read for each connection."},
	}
}

func (c *Config) checkStandby(wrong *problems) {
	switch of := c.Standby.Of; {
	case len(of.Endpoints) == 0 && of.CACert+of.Cert+of.Key+of.User+of.PasswordFile != "":
		wrong.about("standby-of").addf("the source's TLS and user settings require --standby-of")
	case (of.Cert == "") != (of.Key == ""):
		wrong.about("standby-cert", "standby-key").addf("set both --standby-cert and --standby-key, or neither")
	case strings.Contains(of.User, ":") || (of.User == "") != (of.PasswordFile == ""):
		wrong.about("standby-password-file").addf("set --standby-user to a name, and put the password into --standby-password-file")
	case len(of.Endpoints) > 0 && c.AdoptEtcd:
		wrong.about("standby-of", "adopt-etcd").addf("--standby-of needs a new cluster, so it cannot be combined with --adopt-etcd")
	}
	if err := CheckEndpoints(c.Standby.Of.Endpoints); err != nil {
		wrong.about("standby-of").addf("--standby-of: %v", err)
	}
}

// CheckEndpoints returns an error unless every endpoint is a URL or HOST:PORT without credentials.
func CheckEndpoints(endpoints []string) error {
	for _, endpoint := range endpoints {
		if strings.Contains(endpoint, "@") {
			return errors.New("an endpoint must not contain a user or password")
		}
		text := endpoint
		if !strings.Contains(text, "://") {
			text = "http://" + text
		}
		u, err := url.Parse(text)
		if err != nil || !strings.HasPrefix(u.Scheme, "unix") && (u.Port() == "" || u.Scheme != "http" && u.Scheme != "https") {
			return fmt.Errorf("%q is not an endpoint such as https://10.0.0.1:2379", endpoint)
		}
	}
	return nil
}

// Context reads a context from --standby-contexts-file.
func (s *Standby) Context(name string) (*Context, error) {
	if s.ContextsFile == "" {
		return nil, fmt.Errorf("cannot look up the context %q: this member has no --standby-contexts-file", name)
	}
	var file struct {
		Current  string
		Contexts map[string]Context
	}
	if _, err := textutil.ReadYAML(s.ContextsFile, &file); err != nil {
		return nil, err
	}
	switch c, found := file.Contexts[name]; {
	case !found:
		return nil, fmt.Errorf("%s has no context %q", s.ContextsFile, name)
	case c.Tenant != "":
		return nil, fmt.Errorf("context %q in %s names a tenant: give the tenant's own endpoints instead", name, s.ContextsFile)
	default:
		return c.Resolve(name, s.ContextsFile)
	}
}

// AdmitsAnyHost reports whether other hosts can connect to a client port without a certificate.
func (c *Config) AdmitsAnyHost() bool {
	certified := c.ClientTLS.ClientCertAuth || c.ClientTLS.TrustedCAFile != ""
	return slices.ContainsFunc(slices.Concat(c.ListenClientURLs, c.ListenClientHTTPURLs), func(u url.URL) bool { return admitsAnyHost(u, certified) })
}

// admitsAnyHost reports whether other hosts can connect to a URL without a certificate. certified
// is set if the port requires one with TLS.
func admitsAnyHost(u url.URL, certified bool) bool {
	local := strings.HasPrefix(u.Scheme, "unix") || u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
	return !local && (u.Scheme != "https" || !certified)
}
