package pki

import (
	"fmt"
	"net"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/types"

	"github.com/kvd-io/kvd/internal/textutil"
)

const defaultClientPort = 2379

// Member is a member's name and advertised URLs.
type Member struct {
	Name                 string
	ClientURLs, PeerURLs types.URLs
	// join holds the peer URLs in the "join" setting of the member's configuration file.
	join types.URLs
}

var (
	// validName matches valid member and user names. The names become directory names, so the
	// pattern also prevents path traversal.
	validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$`)
	// validDNSName requires a letter in the last label, so that it rejects a mistyped IP address.
	validDNSName = regexp.MustCompile(`^(?i)([a-z0-9_-]{1,63}\.)*[a-z0-9-]*[a-z][a-z0-9-]*$`)
)

func checkName(kind, name string) error {
	if !validName.MatchString(name) {
		return fmt.Errorf("invalid %s name %q: use up to 64 letters, digits and the characters ._@-, starting with a letter or digit", kind, name)
	}
	return nil
}

func checkHost(host string) error {
	if ip := net.ParseIP(host); ip.IsUnspecified() || ip == nil && !validDNSName.MatchString(host) {
		return fmt.Errorf("%q is not the IP address or DNS name of a machine", host)
	}
	return nil
}

// ParseMembers parses arguments of the form NAME=HOST[:PORT], which may also be joined with commas.
// PORT is the client port, and the peer port is the next one.
func ParseMembers(args []string) (members []Member, err error) {
	for _, arg := range strings.Fields(strings.ReplaceAll(strings.Join(args, " "), ",", " ")) {
		name, address, found := strings.Cut(arg, "=")
		if !found || strings.Contains(address, "/") {
			return nil, fmt.Errorf("invalid member %q: write NAME=HOST without a URL scheme, such as m1=10.0.0.1", arg)
		}
		host, port := strings.Trim(address, "[]"), uint64(defaultClientPort)
		if before, after, err := net.SplitHostPort(address); err == nil {
			host = before
			if port, err = strconv.ParseUint(after, 10, 16); err != nil || port == 0 || port == 65535 {
				return nil, fmt.Errorf("invalid member %q: the client port must be between 1 and 65534", arg)
			}
		}
		if err := checkName("member", name); err != nil {
			return nil, err
		}
		if err := checkHost(host); err != nil {
			return nil, fmt.Errorf("invalid member %q: %w", arg, err)
		}
		at := func(port uint64) types.URLs {
			return types.URLs{{Scheme: "https", Host: net.JoinHostPort(strings.ToLower(host), strconv.FormatUint(port, 10))}}
		}
		members = append(members, Member{Name: name, ClientURLs: at(port), PeerURLs: at(port + 1)})
	}
	return members, nil
}

// checkDistinct returns an error if two members have the same name or address.
func checkDistinct(members []Member) error {
	names, addresses := map[string]bool{}, map[string]string{}
	for _, m := range members {
		if names[m.Name] {
			return fmt.Errorf("there is already a member named %s", m.Name)
		}
		names[m.Name] = true
		for _, u := range slices.Concat(m.ClientURLs, m.PeerURLs) {
			if other := addresses[u.Host]; other != "" {
				return fmt.Errorf("%s and %s would both use %s: give each member its own host or ports", other, m.Name, u.Host)
			}
			addresses[u.Host] = m.Name
		}
	}
	return nil
}

func hostsOf(urls types.URLs) (hosts []string) {
	for _, u := range urls {
		if u.Scheme == "https" {
			hosts = append(hosts, u.Hostname())
		}
	}
	return hosts
}

func isLoopback(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }

// listenURL returns the URL to bind for an advertised URL. A member cannot bind a DNS name.
func listenURL(u url.URL) string {
	if host := u.Hostname(); host != "localhost" && net.ParseIP(host) == nil {
		u.Host = net.JoinHostPort("0.0.0.0", u.Port())
	}
	return u.String()
}

// memberConfig is a member's configuration file.
type memberConfig struct {
	Name            string    `yaml:"name"`
	DataDir         string    `yaml:"data-dir"`
	ListenClient    string    `yaml:"listen-client-urls"`
	AdvertiseClient string    `yaml:"advertise-client-urls"`
	ListenPeer      string    `yaml:"listen-peer-urls"`
	AdvertisePeer   string    `yaml:"initial-advertise-peer-urls"`
	InitialCluster  string    `yaml:"initial-cluster,omitempty"`
	Token           string    `yaml:"initial-cluster-token,omitempty"`
	Join            string    `yaml:"join,omitempty"`
	AuthBootstrap   bool      `yaml:"auth-bootstrap"`
	ClientTLS       portFiles `yaml:"client-transport-security"`
	PeerTLS         portFiles `yaml:"peer-transport-security"`
}

type portFiles struct {
	Cert           string `yaml:"cert-file"`
	Key            string `yaml:"key-file"`
	CA             string `yaml:"trusted-ca-file"`
	ClientCertAuth bool   `yaml:"client-cert-auth"`
}

// joinList returns the peer URLs of the other members.
func (m *Member) joinList(all []Member) (urls types.URLs) {
	for _, other := range all {
		if other.Name != m.Name {
			urls = append(urls, other.PeerURLs...)
		}
	}
	return urls
}

// configFile returns the configuration file of the member m. The slice all holds every member,
// including m. If the cluster token is not empty, the cluster is new, and these are its initial
// members. Initial members get a "join" setting too, so that a member's replacement can start with
// the same file.
func (d *Directory) configFile(m Member, all []Member, token string) ([]byte, error) {
	files := func(base, ca string) portFiles {
		return portFiles{path.Join(d.ConfigDir, base+".crt"), path.Join(d.ConfigDir, base+".key"), path.Join(d.ConfigDir, ca), true}
	}
	var initial []string
	for _, other := range all {
		if token != "" {
			initial = append(initial, other.Name+"="+other.PeerURLs.String())
		}
	}
	clientTLS := files(serverPair, clientCAFile)
	clientTLS.ClientCertAuth = d.Inherited.ClientCertAuth()
	text, err := textutil.EncodeYAML(memberConfig{
		Name: m.Name, DataDir: d.DataDir,
		ListenClient: listenURL(m.ClientURLs[0]), AdvertiseClient: m.ClientURLs.String(),
		ListenPeer: listenURL(m.PeerURLs[0]), AdvertisePeer: m.PeerURLs.String(),
		InitialCluster: strings.Join(initial, ","), Token: token, Join: m.joinList(all).String(),
		AuthBootstrap: d.Inherited.AuthBootstrap(), ClientTLS: clientTLS, PeerTLS: files(peerPair, peerCAFile),
	})
	if err != nil {
		return nil, err
	}
	copied, err := d.Inherited.text()
	if !d.Inherited.copies("auto-compaction-retention") {
		copied = append(copied, compactionHint...)
	}
	const header = "# Written by kvctl cert, which never changes it again. The keys are kvd's flag names; see kvd(8).\n"
	metrics := url.URL{Scheme: "http", Host: net.JoinHostPort(m.ClientURLs[0].Hostname(), "2381")}
	return fmt.Appendf(nil, "%s%s%s"+metricsHint, header, text, copied, listenURL(metrics)), err
}

// The hints are comments, because neither setting is safe for every cluster.
const compactionHint = `
# History grows until it is compacted. Unless a client compacts, as Kubernetes does, enable this:
# auto-compaction-retention: 1h
`

const metricsHint = `
# Serve /metrics and the health checks on a separate port, which has no access control:
# listen-metrics-urls: %s
`
