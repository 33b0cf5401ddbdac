package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestPeerCertificateMustHaveAllowedHostname checks that with --peer-cert-allowed-hostname, members
// accept a peer only if its certificate has one of the names, and log rejections.
func TestPeerCertificateMustHaveAllowedHostname(t *testing.T) {
	dir := t.TempDir()
	certs, err := cluster.NewCerts(dir)
	must(t, "authority", err)
	cert, key, err := certs.Issue(dir, "member", cluster.Subject{CommonName: "member", Hosts: []string{"localhost", "second.example"}})
	must(t, "certificate", err)
	strange, strangeKey, err := certs.Issue(dir, "strange", cluster.Subject{CommonName: "member", Hosts: []string{"localhost", "third.example"}})
	must(t, "certificate", err)
	c := testcluster.New(t, cluster.Options{Members: 3, PeerTLS: certs, Args: []string{
		"--peer-cert-file=" + cert, "--peer-key-file=" + key, "--peer-cert-allowed-hostname=first.example,second.example",
	}})
	inside, outside := c.Members[:2], c.Members[2]
	for _, m := range inside {
		must(t, "start", m.Start())
	}
	for _, m := range inside {
		must(t, "start", m.WaitReady(testcluster.Context(t)))
	}
	outside.SetArgs("--peer-cert-file="+strange, "--peer-key-file="+strangeKey)
	must(t, "start", outside.Start())
	waitUntil(t, "a refusal", func() (bool, error) {
		return strings.Contains(inside[0].Log()+inside[1].Log(), "rejected connection on peer endpoint"), nil
	})
	if strings.Contains(outside.Log(), "ready to serve client requests") {
		t.Error("a member with a certificate for another host name came in")
	}
	must(t, "kill", outside.Kill())
	outside.SetArgs()
	must(t, "start", outside.Start())
	must(t, "a member with a certificate for an allowed name", outside.WaitReady(testcluster.Context(t)))
}

// TestClientCertificateMustHaveAllowedCommonName checks that allowed-cn in the configuration file,
// for which etcd has no flag, restricts clients by their certificate's common name.
func TestClientCertificateMustHaveAllowedCommonName(t *testing.T) {
	dir := t.TempDir()
	certs, err := cluster.NewCerts(dir)
	must(t, "authority", err)
	c := testcluster.New(t, cluster.Options{})
	m := c.Members[0]
	m.ClientURL = strings.Replace(m.ClientURL, "http:", "https:", 1)
	config := filepath.Join(dir, "config.yaml")
	text := strings.NewReplacer("NAME", m.Name, "DATA", m.DataDir, "CLIENT", m.ClientURL, "PEER", m.PeerURL, "CA", certs.CA,
		"SERVERCERT", certs.ServerCert, "SERVERKEY", certs.ServerKey).Replace(`name: NAME
data-dir: DATA
listen-client-urls: CLIENT
advertise-client-urls: CLIENT
listen-peer-urls: PEER
initial-advertise-peer-urls: PEER
initial-cluster: NAME=PEER
client-transport-security:
  cert-file: SERVERCERT
  key-file: SERVERKEY
  trusted-ca-file: CA
  client-cert-auth: true
  allowed-cn: [server, alice]
`)
	must(t, "configuration", os.WriteFile(config, []byte(text), 0o600))
	m.SetArgs("--config-file=" + config)
	must(t, "start", m.Start())
	must(t, "start", m.WaitReady(testcluster.Context(t)))
	for name, served := range map[string]bool{"alice": true, "bob": false} {
		own := *certs
		own.ClientCert, own.ClientKey, err = certs.Client(dir, name)
		must(t, "certificate", err)
		conf, err := own.ClientConfig()
		must(t, "certificate", err)
		if !served {
			refusesTLS(t, name, m.Address, conf)
		} else if err := tryGet(testcluster.Context(t), m.ClientURL, conf); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
