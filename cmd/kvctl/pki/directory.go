package pki

import (
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/textutil"
)

// Root is the administrator's user name.
const Root = "root"

// The names of files and subdirectories in a cluster directory. A constant with the suffix Pair is
// the shared base name of a certificate (.crt) and its key (.key).
const (
	settingsFile = "cluster.yaml"
	membersDir   = "members"
	usersDir     = "users"
	tenantsDir   = "tenants"
	clientCAPair = "ca/client-ca"
	peerCAPair   = "ca/peer-ca"

	configFile   = "kvd.yaml"
	clientCAFile = "ca.crt"
	peerCAFile   = "peer-ca.crt"
	serverPair   = "server"
	peerPair     = "peer"
	clientPair   = "client"
	passwordFile = "password"
	tenantCAPair = "client-ca"
)

// Settings apply to all members.
type Settings struct {
	// ConfigDir and DataDir are paths on the members' machines.
	ConfigDir string `yaml:"config-dir"`
	DataDir   string `yaml:"data-dir"`
	// SANs lists additional host names for the certificates. An entry HOST applies to the client
	// port of every member. An entry NAME=HOST applies to both ports of the member NAME.
	SANs []string `yaml:"sans"`
}

func (s *Settings) check() error {
	if s.ConfigDir == "" || s.DataDir == "" {
		return errors.New("config-dir and data-dir must not be empty")
	}
	for _, san := range s.SANs {
		if err := checkHost(strings.TrimPrefix(san[strings.Index(san, "=")+1:], "*.")); err != nil {
			return fmt.Errorf("invalid SAN: %w", err)
		}
	}
	return nil
}

// Directory is an open cluster directory, which holds the CAs and the certificates and
// configuration files of the members and users.
type Directory struct {
	Settings
	Path    string
	Members []Member
	// Inherited is set by Open.
	Inherited Inherited

	clientCA, peerCA *pair
}

// Create prepares a new cluster in a directory that does not exist yet.
func Create(path string, settings Settings, members []Member, validity time.Duration) (*Directory, error) {
	if len(members) == 0 {
		return nil, errors.New("a cluster needs at least one member, such as m1=10.0.0.1")
	}
	if err := errors.Join(settings.check(), checkDistinct(members)); err != nil {
		return nil, err
	}
	for _, san := range settings.SANs {
		name, _, own := strings.Cut(san, "=")
		if own && !slices.ContainsFunc(members, func(m Member) bool { return m.Name == name }) {
			return nil, fmt.Errorf("invalid SAN %q: there is no member named %s", san, name)
		}
	}
	// The cluster token is random, to distinguish clusters that have the same member names and
	// addresses.
	token := "kvd-" + strings.ToLower(rand.Text()[:12])
	d := &Directory{Settings: settings, Members: members}
	err := createDir(path, func(staging string) (err error) {
		d.Path = staging
		text, err := textutil.EncodeYAML(settings)
		if err != nil {
			return err
		}
		if err := errors.Join(diskutil.WriteAtomically(d.join(settingsFile), text), os.Mkdir(d.join("ca"), 0o700)); err != nil {
			return err
		}
		if d.clientCA, err = createPair(d.join(clientCAPair), caTemplate(token+" client CA"), nil); err != nil {
			return err
		}
		if d.peerCA, err = createPair(d.join(peerCAPair), caTemplate(token+" peer CA"), nil); err != nil {
			return err
		}
		for _, m := range members {
			if err := d.createMember(m, members, token, validity); err != nil {
				return err
			}
		}
		return d.AddUser(Root, validity)
	})
	d.Path = path
	return d, err
}

// Open reads a directory that Create has prepared.
func Open(path string) (d *Directory, err error) {
	d = &Directory{Path: path}
	if _, err := textutil.ReadYAML(d.join(settingsFile), &d.Settings); errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s has no %s: name a directory that kvctl cert init has created", path, settingsFile)
	} else if err != nil {
		return nil, err
	}
	if err := d.check(); err != nil {
		return nil, fmt.Errorf("%s: %w", d.join(settingsFile), err)
	}
	if d.clientCA, err = loadPair(d.join(clientCAPair)); err != nil {
		return nil, err
	}
	if d.peerCA, err = loadPair(d.join(peerCAPair)); err != nil {
		return nil, err
	}
	names, err := d.list(membersDir)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		cfg, err := config.FromFile(filepath.Join(d.MemberDir(name), configFile))
		if err != nil {
			return nil, err
		}
		d.Inherited.add(name, cfg)
		d.Members = append(d.Members, Member{Name: name, ClientURLs: cfg.AdvertiseClientURLs, PeerURLs: cfg.AdvertisePeerURLs, join: cfg.Join})
	}
	return d, nil
}

func (d *Directory) join(names ...string) string {
	return filepath.Join(d.Path, filepath.Join(names...))
}

// list returns the names of the members, users or tenants in the subdirectory kind.
func (d *Directory) list(kind string) (names []string, err error) {
	entries, err := os.ReadDir(d.join(kind))
	for _, entry := range entries {
		if entry.IsDir() && validName.MatchString(entry.Name()) {
			names = append(names, entry.Name())
		}
	}
	return names, err
}

// MemberDir returns the directory that must be copied to a member's machine.
func (d *Directory) MemberDir(name string) string { return d.join(membersDir, name) }

// UserFiles returns the values of --cacert, --cert and --key for a user of the directory at path.
func UserFiles(path, name string) (ca, cert, key string) {
	dir := filepath.Join(path, usersDir, name)
	return filepath.Join(dir, clientCAFile), filepath.Join(dir, clientPair+".crt"), filepath.Join(dir, clientPair+".key")
}

// Endpoints returns the client URLs of all members.
func (d *Directory) Endpoints() (urls []string) {
	for _, m := range d.Members {
		urls = append(urls, m.ClientURLs.StringSlice()...)
	}
	return urls
}

// AddMember prepares the directory of a member that joins the running cluster.
func (d *Directory) AddMember(m Member, validity time.Duration) error {
	m.join = m.joinList(d.Members)
	all := append(slices.Clone(d.Members), m)
	if err := checkDistinct(all); err != nil {
		return err
	}
	if len(d.Members) == 0 {
		return fmt.Errorf("%s contains no member that %s could join", d.join(membersDir), m.Name)
	}
	if err := d.createMember(m, all, "", validity); err != nil {
		return err
	}
	d.Members = all
	return nil
}

// RemoveMember deletes a member's directory.
func (d *Directory) RemoveMember(name string) error {
	i := slices.IndexFunc(d.Members, func(m Member) bool { return m.Name == name })
	switch {
	case i < 0:
		return fmt.Errorf("%s contains no member named %q", d.join(membersDir), name)
	case len(d.Members) == 1:
		return fmt.Errorf("%s is the only member: add another member first", name)
	}
	d.Members = slices.Delete(d.Members, i, i+1)
	return os.RemoveAll(d.MemberDir(name))
}

// JoinWarnings returns a warning for each member whose "join" setting lists none of the other
// current members. If such a member loses its disk, it cannot rejoin. If it was the only initial
// member, it even bootstraps a second cluster. The directory must have been read with Open.
func (d *Directory) JoinWarnings() (warnings []string) {
	for _, m := range d.Members {
		others := m.joinList(d.Members)
		listed := func(u url.URL) bool { return slices.Contains(m.join.StringSlice(), u.String()) }
		if len(others) > 0 && !slices.ContainsFunc(others, listed) {
			warnings = append(warnings, fmt.Sprintf("%s cannot rejoin if it loses its disk, and may start a second, empty cluster. "+
				"Set this in %s and on its machine:\n  join: %s", m.Name, filepath.Join(d.MemberDir(m.Name), configFile), others))
		}
	}
	return warnings
}

func (d *Directory) createMember(m Member, all []Member, token string, validity time.Duration) error {
	text, err := d.configFile(m, all, token)
	if err != nil {
		return err
	}
	return createDir(d.MemberDir(m.Name), func(staging string) error {
		if err := d.issue(staging, validity, d.memberLeaves(m)...); err != nil {
			return err
		}
		return diskutil.WriteAtomically(filepath.Join(staging, configFile), text)
	})
}

// leaf describes a certificate to issue for a member or user, and the CA file that is stored next
// to it.
type leaf struct {
	base, caFile string
	// ca signs the certificate. trusted is stored in caFile, and verifies the other side.
	ca, trusted *pair
	subject     pkix.Name
	hosts       []string
	usage       []x509.ExtKeyUsage
}

// template returns the certificate to sign. Its validity is capped so that it does not expire later
// than its CA.
func (l leaf) template(validity time.Duration) *x509.Certificate {
	return leafTemplate(l.subject, l.hosts, time.Now().Add(min(validity, time.Until(l.ca.certificate.NotAfter))), l.usage...)
}

func (d *Directory) memberLeaves(m Member) []leaf {
	// localhost lets clients connect through an SSH tunnel.
	client, peer := append(hostsOf(m.ClientURLs), "localhost", "127.0.0.1"), hostsOf(m.PeerURLs)
	if slices.ContainsFunc(peer, isLoopback) {
		peer = append(peer, "127.0.0.1") // connections to any loopback address come from 127.0.0.1
	}
	for _, san := range d.SANs {
		if name, host, own := strings.Cut(san, "="); !own {
			client = append(client, san)
		} else if name == m.Name {
			client, peer = append(client, host), append(peer, host)
		}
	}
	subject := pkix.Name{CommonName: m.Name}
	return []leaf{
		// The server certificate lacks client authentication usage, so it cannot be used to log in
		// as a user with the member's name.
		{serverPair, clientCAFile, d.clientCA, d.clientCA, subject, client, []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}},
		{peerPair, peerCAFile, d.peerCA, d.peerCA, subject, peer, []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}},
	}
}

// issue writes new keys and their certificates into dir.
func (d *Directory) issue(dir string, validity time.Duration, leaves ...leaf) error {
	for _, l := range leaves {
		if time.Now().After(l.ca.certificate.NotAfter) {
			return fmt.Errorf("a CA has expired: run kvctl cert renew %s first", d.Path)
		}
		if _, err := createPair(filepath.Join(dir, l.base), l.template(validity), l.ca); err != nil {
			return err
		}
		if err := l.trusted.trust(filepath.Join(dir, l.caFile)); err != nil {
			return err
		}
	}
	return nil
}

// createDir creates the directory at path atomically. It calls fill with a hidden, private staging
// directory, and then renames that directory to path.
func createDir(path string, fill func(staging string) error) error {
	path = filepath.Clean(path)
	if _, err := os.Lstat(path); err == nil {
		return fmt.Errorf("cannot create %s: %w", path, fs.ErrExist)
	}
	parent := filepath.Dir(path)
	if err := os.MkdirAll(parent, 0o700); err != nil {
		return err
	}
	staging, err := os.MkdirTemp(parent, ".incomplete-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(staging)
	if err := fill(staging); err != nil {
		return err
	}
	if err := os.Rename(staging, path); err != nil {
		return err
	}
	return diskutil.SyncDir(parent)
}
