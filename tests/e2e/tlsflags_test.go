package e2e

import (
	"crypto/tls"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestClientTLSFlagsAreEnforcedAndCertificatesReloaded connects with various certificates to a
// member that has most of etcd's client TLS flags. Certificates and revocation lists must be
// reloaded for each connection.
func TestClientTLSFlagsAreEnforcedAndCertificatesReloaded(t *testing.T) {
	dir := t.TempDir()
	certs, err := cluster.NewCerts(dir)
	require.NoError(t, err)
	hosts := []string{"good.example"}
	issue := func(name string, s cluster.Subject) (cert, key string) {
		t.Helper()
		cert, key, err := certs.Issue(dir, name, s)
		require.NoError(t, err)
		return cert, key
	}
	good, _ := issue("good", cluster.Subject{CommonName: "good", Hosts: hosts})
	revoked, _ := issue("revoked", cluster.Subject{CommonName: "good", Hosts: hosts})
	issue("expired", cluster.Subject{CommonName: "good", Hosts: hosts, NotAfter: time.Now().Add(-time.Minute)})
	issue("stranger", cluster.Subject{CommonName: "good", Hosts: []string{"other.example"}})
	crl := filepath.Join(dir, "clients.crl")
	require.NoError(t, certs.Revoke(crl, revoked))
	serverCert, serverKey := issue("renewed", cluster.Subject{CommonName: "first"})
	const suite = tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384
	c := testcluster.New(t, cluster.Options{ClientTLS: certs, Args: []string{
		"--cert-file=" + serverCert, "--key-file=" + serverKey, "--client-crl-file=" + crl,
		"--client-cert-allowed-hostname=good.example", "--tls-max-version=TLS1.2", "--tls-min-version=TLS1.2",
		"--cipher-suites=" + tls.CipherSuiteName(suite),
		// The gateway needs a client certificate, because it connects to the member's own port.
		"--client-cert-file=" + good, "--client-key-file=" + strings.TrimSuffix(good, ".crt") + ".key",
	}})
	m := c.Members[0]
	require.NoError(t, errors.Join(m.Start(), m.WaitReady(testcluster.Context(t))))
	with := func(name string, change func(*tls.Config)) *tls.Config {
		t.Helper()
		conf, err := certs.AnonymousConfig()
		require.NoError(t, err)
		if name != "" {
			pair, err := tls.LoadX509KeyPair(filepath.Join(dir, name+".crt"), filepath.Join(dir, name+".key"))
			require.NoError(t, err)
			conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
		}
		if change != nil {
			change(conf)
		}
		return conf
	}
	for _, tc := range []struct {
		name, cert string
		change     func(*tls.Config)
		served     bool
	}{
		{"allowed", "good", nil, true},
		{"no certificate", "", nil, false},
		{"another host name", "stranger", nil, false},
		{"expired", "expired", nil, false},
		{"revoked", "revoked", nil, false},
		{"TLS 1.3 alone", "good", func(c *tls.Config) { c.MinVersion = tls.VersionTLS13 }, false},
		{"another cipher suite", "good", func(c *tls.Config) {
			c.MaxVersion, c.CipherSuites = tls.VersionTLS12, []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256}
		}, false},
	} {
		if tc.served {
			conf := with(tc.cert, tc.change)
			assert.NoError(t, errors.Join(tryGet(testcluster.Context(t), m.ClientURL, conf), tryHandshake(t, m.Address, conf)), "%s", tc.name)
			continue
		}
		refusesTLS(t, tc.name, m.Address, with(tc.cert, tc.change))
	}

	handshake := func() (serial string) {
		t.Helper()
		conn, err := tls.Dial("tcp", m.Address, with("good", nil))
		require.NoError(t, err)
		defer conn.Close()
		state := conn.ConnectionState()
		if state.Version != tls.VersionTLS12 || state.CipherSuite != suite {
			t.Errorf("negotiated %s with %s", tls.VersionName(state.Version), tls.CipherSuiteName(state.CipherSuite))
		}
		return state.PeerCertificates[0].SerialNumber.String()
	}
	before := handshake()
	issue("renewed", cluster.Subject{CommonName: "second"})
	if after := handshake(); before == after {
		t.Errorf("a renewed certificate is not shown: still serial %s", after)
	}
	require.NoError(t, certs.Revoke(crl, revoked, good))
	refusesTLS(t, "revoked meanwhile", m.Address, with("good", nil))
	if log := m.Log(); !strings.Contains(log, "rejected connection on client endpoint") {
		t.Error("the log says nothing about refused connections")
	}
}

// TestPeerWithUnacceptableCertificateIsRejected checks that members reject a peer with an
// unacceptable certificate and log why, and accept the peer once it presents a valid one.
func TestPeerWithUnacceptableCertificateIsRejected(t *testing.T) {
	dir := t.TempDir()
	certs, err := cluster.NewCerts(dir)
	require.NoError(t, err)
	foreign, err := cluster.NewCerts(t.TempDir())
	require.NoError(t, err)
	revoked, revokedKey, err := certs.Issue(dir, "revoked", cluster.Subject{CommonName: "server"})
	require.NoError(t, err)
	stranger, strangerKey, err := certs.Issue(dir, "stranger", cluster.Subject{CommonName: "stranger"})
	require.NoError(t, err)
	crl := filepath.Join(dir, "peers.crl")
	require.NoError(t, certs.Revoke(crl, revoked))
	c := testcluster.New(t, cluster.Options{Members: 3, PeerTLS: certs, Args: []string{"--peer-cert-allowed-cn=server", "--peer-crl-file=" + crl}})
	inside, outside := c.Members[:2], c.Members[2]
	for _, m := range inside {
		require.NoError(t, m.Start())
	}
	for _, m := range inside {
		require.NoError(t, m.WaitReady(testcluster.Context(t)))
	}
	const line = "rejected connection on peer endpoint"
	// Each case looks for a different reason, so that a late log line from the previous case cannot
	// match.
	refused := func(why string) bool {
		for _, m := range inside {
			for l := range strings.Lines(m.Log()) {
				if strings.Contains(l, line) && strings.Contains(l, why) {
					return true
				}
			}
		}
		return false
	}
	for _, tc := range []struct{ name, cert, key, ca, why string }{
		{"another common name", stranger, strangerKey, certs.CA, `"common-name":"stranger"`},
		{"a revoked certificate", revoked, revokedKey, certs.CA, "revoked"},
		{"a foreign authority", foreign.ServerCert, foreign.ServerKey, certs.CA, "unknown authority"},
	} {
		if refused(tc.why) {
			t.Fatalf("%s: refused before it came", tc.name)
		}
		outside.SetArgs("--peer-cert-file="+tc.cert, "--peer-key-file="+tc.key, "--peer-trusted-ca-file="+tc.ca)
		require.NoError(t, outside.Start())
		waitUntil(t, "a refusal of "+tc.name+" that says "+tc.why, func() (bool, error) { return refused(tc.why), nil })
		require.NoError(t, outside.Kill())
	}
	outside.SetArgs()
	require.NoError(t, outside.Start())
	require.NoError(t, outside.WaitReady(testcluster.Context(t)), "a member with a good certificate")
}

// TestAutoTLSCertificatesWorkAndSurviveRestart checks that members with self-generated certificates
// connect, and keep those certificates across a restart.
func TestAutoTLSCertificatesWorkAndSurviveRestart(t *testing.T) {
	c := testcluster.New(t, cluster.Options{Members: 3})
	for _, m := range c.Members {
		m.ClientURL = strings.Replace(m.ClientURL, "http:", "https:", 1)
		plain := m.PeerURL
		m.PeerURL = strings.Replace(m.PeerURL, "http:", "https:", 1)
		m.SetArgs("--auto-tls", "--peer-auto-tls", "--listen-peer-urls="+strings.Replace(plain, "http:", "https:", 1))
	}
	for _, m := range c.Members {
		require.NoError(t, m.Start())
	}
	for _, m := range c.Members {
		require.NoError(t, m.WaitReady(testcluster.Context(t)))
	}
	serial := func(m *cluster.Member) (string, error) {
		dialer := tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true}}
		conn, err := dialer.DialContext(testcluster.Context(t), "tcp", m.Address)
		if err != nil {
			return "", err
		}
		defer conn.Close()
		return conn.(*tls.Conn).ConnectionState().PeerCertificates[0].SerialNumber.String(), nil
	}
	m := c.Members[0]
	before, err := serial(m)
	require.NoError(t, err)
	require.NoError(t, tryGet(testcluster.Context(t), m.ClientURL, &tls.Config{InsecureSkipVerify: true}))
	if err := tryGet(testcluster.Within(t, 3*time.Second), "http://"+m.Address, nil); err == nil {
		t.Error("plain text is served")
	}
	require.NoError(t, errors.Join(m.Kill(), m.Start()))
	require.NoError(t, m.WaitReady(testcluster.Context(t)))
	after, err := serial(m)
	if err != nil || after != before {
		t.Errorf("the certificate is another one after a restart: serial %s, then %s (%v)", before, after, err)
	}
	for _, kind := range []string{"client", "peer"} {
		if files, err := os.ReadDir(filepath.Join(m.DataDir, "fixtures", kind)); err != nil || len(files) != 2 {
			t.Errorf("generated certificates of the %s port: %v, %v", kind, files, err)
		}
	}
}
