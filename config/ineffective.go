package config

import (
	"slices"
	"strings"
)

// The TLS settings of each port: those that give it certificates, those that make it require the
// client's certificate, and those that limit the accepted certificates.
var (
	clientCertificates = []string{"cert-file", "key-file", "auto-tls"}
	clientRequirements = []string{"client-cert-auth", "trusted-ca-file"}
	clientFilters      = []string{"client-crl-file", "client-cert-allowed-cn", "client-cert-allowed-hostname"}
	peerCertificates   = []string{"peer-cert-file", "peer-key-file", "peer-auto-tls"}
	peerRequirements   = []string{"peer-client-cert-auth", "peer-trusted-ca-file"}
	peerFilters        = []string{"peer-crl-file", "peer-cert-allowed-cn", "peer-cert-allowed-hostname"}
)

// restrictions lists the settings without which a member admits more clients or peers.
var restrictions = slices.Concat(clientRequirements, clientFilters, peerRequirements, peerFilters,
	[]string{"auth-bootstrap", "cors", "host-whitelist"})

// checkTLSTakesEffect rejects TLS settings that would leave a port open although they seem to
// protect it.
func (c *Config) checkTLSTakesEffect(wrong *problems) {
	table := named(c.options())
	// enabled returns those of the named settings that are turned on or have a value.
	enabled := func(names ...[]string) []string {
		return slices.DeleteFunc(slices.Concat(names...), func(name string) bool {
			value := table[name].value.String()
			return value == "" || value == "false"
		})
	}
	reject := func(names []string, reason string) {
		if len(names) > 0 {
			wrong.about(names...).addf("--%s would have no effect, because %s, or remove these settings", strings.Join(names, ", --"), reason)
		}
	}

	switch {
	case !Secure(slices.Concat(c.ListenClientURLs, c.ListenClientHTTPURLs, c.ListenMetricsURLs)):
		reject(enabled(clientCertificates, clientRequirements, clientFilters), "--listen-client-urls has no https URL: use https")
	case len(enabled(clientRequirements)) == 0:
		reject(enabled(clientFilters), "clients need no certificate: set --client-cert-auth and --trusted-ca-file")
	}

	const plainPeers = "--listen-peer-urls has no https URL: use https"
	switch {
	case Secure(c.ListenPeerURLs):
		if len(enabled(peerRequirements)) == 0 {
			reject(enabled(peerFilters), "peers need no certificate: set --peer-client-cert-auth and --peer-trusted-ca-file")
		}
	case strings.Contains(c.InitialCluster, "=https:") || Secure(c.Join):
		// The member needs its certificate and the CA to connect to other members.
		reject(enabled([]string{"peer-client-cert-auth"}, peerFilters), plainPeers)
	default:
		reject(enabled(peerCertificates, peerRequirements, peerFilters), plainPeers)
	}
}
