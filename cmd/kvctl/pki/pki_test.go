package pki

import (
	"crypto/x509"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config"
)

const year = 365 * 24 * time.Hour

func create(path, members string, sans ...string) (*Directory, error) {
	parsed, err := ParseMembers([]string{members})
	if err != nil {
		return nil, err
	}
	return Create(path, Settings{ConfigDir: "/etc/kvd", DataDir: "/var/lib/kvd", SANs: sans}, parsed, year)
}

func prepared(t *testing.T) *Directory {
	path := filepath.Join(t.TempDir(), "prod")
	_, err := create(path, "m1=10.0.0.1,007=Two.example:4000 m3=[fd00::3]", "lb.example", "m1=10.1.0.1")
	require.NoError(t, err)
	d, err := Open(path)
	require.NoError(t, err)
	return d
}

// contents returns all files below path, and checks that only their owner can read them.
func contents(t *testing.T, path string) map[string]string {
	files := map[string]string{}
	require.NoError(t, fs.WalkDir(os.DirFS(path), ".", func(name string, entry fs.DirEntry, err error) error {
		require.NoError(t, err)
		info, err := entry.Info()
		require.NoError(t, err)
		require.Zero(t, info.Mode().Perm()&0o077, name)
		if !entry.IsDir() {
			content, err := os.ReadFile(filepath.Join(path, name))
			require.NoError(t, err)
			files[name] = string(content)
		}
		return nil
	}))
	return files
}

// valid reports whether the certificate named base is valid for the given host and usage, with the
// PEM text in ca as the only trusted CA.
func valid(t *testing.T, d *Directory, base, ca, host string, usage x509.ExtKeyUsage) bool {
	p, err := loadPair(d.join(base))
	require.NoError(t, err)
	roots := x509.NewCertPool()
	require.True(t, roots.AppendCertsFromPEM([]byte(ca)))
	_, err = p.certificate.Verify(x509.VerifyOptions{Roots: roots, DNSName: host, KeyUsages: []x509.ExtKeyUsage{usage}})
	return err == nil
}

func TestCertificatesAreValidOnlyForTheirPurpose(t *testing.T) {
	d := prepared(t)
	files := contents(t, d.Path)
	client, peer := files["members/m3/ca.crt"], files["members/m3/peer-ca.crt"]
	const asServer, asClient = x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth
	for _, c := range []struct {
		base, ca, host string
		usage          x509.ExtKeyUsage
		want           bool
	}{
		{"users/root/client", client, "", asClient, true},
		{"users/root/client", peer, "", asClient, false},
		{"users/root/client", client, "", asServer, false},
		{"members/m1/server", files["users/root/ca.crt"], "10.0.0.1", asServer, true},
		{"members/m1/server", client, "", asClient, false},
		{"members/m1/peer", client, "", asClient, false},
		{"members/m1/peer", peer, "10.1.0.1", asClient, true},
		{"members/m3/peer", peer, "10.1.0.1", asClient, false},
		{"members/m3/peer", peer, "fd00::3", asServer, true},
		{"members/007/server", client, "two.example", asServer, true},
		{"members/007/server", client, "lb.example", asServer, true},
		{"members/007/peer", peer, "lb.example", asServer, false},
	} {
		require.Equal(t, c.want, valid(t, d, c.base, c.ca, c.host, c.usage), "%s for %q as %v", c.base, c.host, c.usage)
	}
	for name, content := range files {
		isCAKey := content == files["ca/client-ca.key"] || content == files["ca/peer-ca.key"]
		require.Equal(t, strings.HasPrefix(name, "ca/") && strings.HasSuffix(name, ".key"), isCAKey, name)
	}
}

func TestGeneratedMemberConfigFilesAreValid(t *testing.T) {
	d := prepared(t)
	added, err := ParseMembers([]string{"m4=10.0.0.4"})
	require.NoError(t, err)
	require.NoError(t, d.AddMember(added[0], year))
	for name, listen := range map[string]string{"007": "https://0.0.0.0:4001", "m3": "https://[fd00::3]:2380", "m4": "https://10.0.0.4:2380"} {
		cfg, err := config.FromFile(filepath.Join(d.MemberDir(name), configFile))
		require.NoError(t, err)
		require.Empty(t, cfg.Warnings)
		require.Equal(t, name, cfg.Name)
		require.Equal(t, listen, cfg.ListenPeerURLs.String())
		require.Equal(t, name == "m4", cfg.JoinsByItself())
		require.True(t, cfg.AuthBootstrap && cfg.ClientTLS.ClientCertAuth && cfg.PeerTLS.ClientCertAuth)
	}
}

func TestInvalidInputLeavesCertificateDirectoryUnchanged(t *testing.T) {
	parent := t.TempDir()
	for members, want := range map[string]string{
		"10.0.0.1": "write NAME=HOST", "m1=https://a:2380": "without a URL scheme", "../m1=a": "invalid member name", "m1=": "not the IP address",
		"m1=0.0.0.0": "not the IP address", "m1=10.0.0.256": "not the IP address", "m1=a:65535": "client port", ",": "at least one member",
		"m1=a m1=b": "already a member named m1", "m1=a m2=A:2380": "both use a:2380", "m2=a": "no member named m1",
	} {
		_, err := create(filepath.Join(parent, "prod"), members, "m1=b")
		require.ErrorContains(t, err, want, members)
	}
	left, err := os.ReadDir(parent)
	require.NoError(t, err)
	require.Empty(t, left)

	d := prepared(t)
	require.NoError(t, os.Remove(d.join("members/m3/peer.key")))
	before := contents(t, d.Path)
	_, err = create(d.Path, "m1=a")
	require.ErrorIs(t, err, fs.ErrExist)
	require.ErrorIs(t, d.AddUser(Root, year), fs.ErrExist)
	require.ErrorContains(t, d.AddUser("../ca", year), "invalid user name")
	require.ErrorContains(t, d.AddMember(d.Members[0], year), "already a member")
	require.ErrorContains(t, d.RemoveMember(".."), "no member named")
	_, err = d.Renew(year)
	require.ErrorContains(t, err, "nothing was renewed")
	require.Equal(t, before, contents(t, d.Path))
}

func TestDeletedUsersNameIsNotReused(t *testing.T) {
	d := prepared(t)
	for dir, add := range map[string]func() error{
		"users":              func() error { return d.AddUser("web", year) },
		"tenants/team/users": func() error { return d.AddTenant("team", []string{"web"}, year) },
	} {
		require.NoError(t, add())
		require.NoError(t, os.RemoveAll(d.join(dir, "web")))
		require.ErrorContains(t, add(), "a deleted user had the name web")
		require.NoDirExists(t, d.join(dir, "web"))
		require.NoError(t, os.Remove(d.join(dir, ".used-web")))
		require.NoError(t, add())
	}
}

func TestRenewedCertificatesWorkWithOldOnes(t *testing.T) {
	for _, validity := range []time.Duration{year, MaxValidity} {
		d := prepared(t)
		d.SANs = append(d.SANs, "*.tenants.example")
		before := contents(t, d.Path)
		renewal, err := d.Renew(validity)
		require.NoError(t, err)
		require.Equal(t, validity == MaxValidity, renewal.CAs)
		after := contents(t, d.Path)
		require.Len(t, after, len(before))
		for name, content := range after {
			renewed := strings.HasSuffix(name, ".crt") && (renewal.CAs || !strings.HasSuffix(name, "ca.crt"))
			require.Equal(t, renewed, content != before[name], name)
		}
		for _, files := range []map[string]string{before, after} {
			require.True(t, valid(t, d, "members/m1/server", files["users/root/ca.crt"], "a.tenants.example", x509.ExtKeyUsageServerAuth))
			require.True(t, valid(t, d, "members/m1/peer", files["members/m3/peer-ca.crt"], "10.0.0.1", x509.ExtKeyUsageClientAuth))
		}
		root, err := loadPair(d.join("users/root/client"))
		require.NoError(t, err)
		require.WithinDuration(t, renewal.Expiry, root.certificate.NotAfter, time.Hour)

		require.NoError(t, os.WriteFile(d.join("users/root/client.crt"), []byte(before["users/root/client.crt"]), 0o600))
		require.True(t, valid(t, d, "users/root/client", after["members/m1/ca.crt"], "", x509.ExtKeyUsageClientAuth))
	}
}

func TestNewMemberGetsTheSettingsThatShouldBeEqual(t *testing.T) {
	d := prepared(t)
	first := filepath.Join(d.MemberDir("m1"), configFile)
	text, err := os.ReadFile(first)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(first, append(text, `
auto-compaction-retention: 1000
auto-compaction-mode: revision
quota-backend-bytes: 8GiB
election-timeout: 2000
corrupt-check-time: 1h
strict-reconfig-check: false
auth-token: jwt,sign-method=HS256,priv-key=/etc/kvd/jwt
auth-token-ttl: 60
tenant-domain: kvd.example
tenant-ports: 23800-24799
zone: a
`...), 0o600))
	d, err = Open(d.Path)
	require.NoError(t, err)
	added, err := ParseMembers([]string{"m4=10.0.0.4"})
	require.NoError(t, err)
	require.NoError(t, d.AddMember(added[0], year))
	require.Equal(t, []string{"zone"}, d.Inherited.Omitted)

	old, err := config.FromFile(first)
	require.NoError(t, err)
	cfg, err := config.FromFile(filepath.Join(d.MemberDir("m4"), configFile))
	require.NoError(t, err)
	require.Equal(t, old.Shared(), cfg.Shared())
	require.Equal(t, old.AuthToken, cfg.AuthToken)
	require.Empty(t, cfg.Zone)
	require.Equal(t, []string{"/etc/kvd/jwt"}, d.Inherited.KeyFiles())
}

// addAfterEditing applies edit to each member's file, adds m4, and returns m4's configuration.
func addAfterEditing(t *testing.T, edit func(member, text string) string) (*Directory, *config.Config) {
	d := prepared(t)
	for _, m := range d.Members {
		path := filepath.Join(d.MemberDir(m.Name), configFile)
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, []byte(edit(m.Name, string(text))), 0o600))
	}
	d, err := Open(d.Path)
	require.NoError(t, err)
	added, err := ParseMembers([]string{"m4=10.0.0.4"})
	require.NoError(t, err)
	require.NoError(t, d.AddMember(added[0], year))
	cfg, err := config.FromFile(filepath.Join(d.MemberDir("m4"), configFile))
	require.NoError(t, err)
	return d, cfg
}

func TestSettingsThatDifferBetweenMembersAreReported(t *testing.T) {
	d, cfg := addAfterEditing(t, func(member, text string) string {
		return text + map[string]string{
			"007": "auto-compaction-retention: 1h\n",
			"m1":  "auto-compaction-retention: 60m\nmax-txn-ops: 256\n",
			"m3":  "auto-compaction-retention: 1000\nauto-compaction-mode: revision\n",
		}[member]
	})
	require.Equal(t, []string{
		`auto-compaction-retention differs between members ("1000 revisions" on m3; "1h0m0s" on 007, m1)`,
		`max-txn-ops differs between members ("128" on 007, m3; "256" on m1)`,
	}, d.Inherited.Differences())
	require.Equal(t, "1h0m0s", cfg.Shared()["auto-compaction-retention"])
}

func TestNewMemberDoesNotEnableAuthenticationIfNoMemberDoes(t *testing.T) {
	_, cfg := addAfterEditing(t, func(_, text string) string {
		return strings.Replace(text, "auth-bootstrap: true", "auth-bootstrap: false", 1)
	})
	require.False(t, cfg.AuthBootstrap)
	require.True(t, cfg.ClientTLS.ClientCertAuth)
}

func TestNewMemberDisablesClientCertAuthOnlyIfAllMembersDo(t *testing.T) {
	for _, enabledOn := range []string{"", "m3"} {
		d, cfg := addAfterEditing(t, func(member, text string) string {
			if member == enabledOn {
				return text
			}
			text = strings.Replace(text, "client-cert-auth: true", "client-cert-auth: false", 1)
			return strings.Replace(text, "auth-bootstrap: true", "auth-bootstrap: false", 1)
		})
		require.Equal(t, enabledOn != "", cfg.ClientTLS.ClientCertAuth)
		require.Equal(t, enabledOn != "", len(d.Inherited.Differences()) > 0)
		require.True(t, cfg.PeerTLS.ClientCertAuth)
	}
}

func TestTenantUsersGetCertificatesFromTheTenantsOwnCA(t *testing.T) {
	d := prepared(t)
	require.ErrorContains(t, d.AddTenant("../a", nil, year), "invalid tenant name")
	require.ErrorContains(t, d.AddTenant("a", []string{"../app"}, year), "invalid user name")
	require.NoDirExists(t, d.join(tenantsDir))
	require.NoError(t, d.AddTenant("a", []string{"app"}, year))
	require.NoError(t, d.AddTenant("a", []string{"app", "web"}, year))
	require.NoError(t, d.AddTenant("b", nil, year))
	renewal, err := d.Renew(2 * year)
	require.NoError(t, err)
	require.Equal(t, []string{"a", "b"}, renewal.Tenants)

	ca, err := loadPair(strings.TrimSuffix(d.TenantCA("a"), ".crt"))
	require.NoError(t, err)
	files := contents(t, d.Path)
	for _, name := range []string{"app", "web"} {
		user, err := loadPair(filepath.Join(d.TenantUserDir("a", name), clientPair))
		require.NoError(t, err)
		require.Equal(t, name, user.certificate.Subject.CommonName)
		require.Greater(t, time.Until(user.certificate.NotAfter), year)
		require.NoError(t, user.certificate.CheckSignatureFrom(ca.certificate))
		require.Error(t, user.certificate.CheckSignatureFrom(d.clientCA.certificate))
		require.Equal(t, files["ca/client-ca.crt"], files["tenants/a/users/"+name+"/ca.crt"])
	}
}
