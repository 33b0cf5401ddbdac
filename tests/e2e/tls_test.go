package e2e

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestMutualTLSServesOnlyClientsWithTrustedCertificate checks that with client and peer TLS, only
// clients with a certificate are served.
func TestMutualTLSServesOnlyClientsWithTrustedCertificate(t *testing.T) {
	dir := t.TempDir()
	certs, err := cluster.NewCerts(dir)
	require.NoError(t, err)
	foreignDir := t.TempDir()
	foreign, err := cluster.NewCerts(foreignDir)
	require.NoError(t, err)
	c := testcluster.Start(t, cluster.Options{Members: 3, ClientTLS: certs, PeerTLS: certs})
	for _, m := range c.Members {
		cli := testcluster.Client(t, c, m)
		if _, err := cli.Put(testcluster.Context(t), "k", m.Name); err != nil {
			t.Errorf("through %s: %v", m.Name, err)
		}
		w := cli.Watch(testcluster.Context(t), "k", clientv3.WithCreatedNotify())
		if resp := <-w; !resp.Created {
			t.Errorf("watch through %s: %v", m.Name, resp)
		}
	}
	out, err := run(t, binaries.etcdctl, "--endpoints="+strings.Join(c.Endpoints(), ","), "--cacert="+certs.CA,
		"--cert="+certs.ClientCert, "--key="+certs.ClientKey, "get", "k", "--print-value-only")
	if err != nil || out != "m3\n" {
		t.Errorf("etcdctl: %v\n%s", err, out)
	}
	anonymous, err := certs.AnonymousConfig()
	require.NoError(t, err)
	wrong, err := foreign.ClientConfig()
	require.NoError(t, err)
	trusted, err := certs.AnonymousConfig()
	require.NoError(t, err)
	wrong.RootCAs = trusted.RootCAs
	for name, conf := range map[string]*tls.Config{"no certificate": anonymous, "a foreign certificate": wrong, "plain text": nil} {
		url := c.Members[0].ClientURL
		if conf == nil {
			url = "http://" + c.Members[0].Address
		}
		if err := tryGet(testcluster.Within(t, 3*time.Second), url, conf); err == nil {
			t.Errorf("a client with %s was served", name)
		}
	}
	own, err := certs.ClientConfig()
	require.NoError(t, err)
	assert.NoError(t, tryGet(testcluster.Context(t), c.Members[0].ClientURL, own), "a client with a certificate after those without")
}

// tryGet sends one read over a new connection with the given TLS configuration.
func tryGet(ctx context.Context, url string, conf *tls.Config) error {
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, TLS: conf, DialTimeout: time.Second, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	defer cli.Close()
	_, err = cli.Get(ctx, "k")
	return err
}

// refusesTLS checks that a connection is refused.
func refusesTLS(t *testing.T, what, address string, conf *tls.Config) {
	t.Helper()
	if tryHandshake(t, address, conf) == nil {
		t.Errorf("%s: served, want a refusal", what)
	}
}

// tryHandshake connects, and returns an error if the handshake is rejected or the connection is
// closed right after it. A timeout is inconclusive and fails the test.
func tryHandshake(t *testing.T, address string, conf *tls.Config) error {
	t.Helper()
	conf = conf.Clone()
	conf.NextProtos = []string{"h2"}
	ctx := testcluster.Context(t)
	plain, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	require.NoError(t, err)
	defer plain.Close()
	if deadline, ok := ctx.Deadline(); ok {
		must(t, "deadline", plain.SetDeadline(deadline))
	}
	if conf.ServerName == "" {
		conf.ServerName = "127.0.0.1"
	}
	conn := tls.Client(plain, conf)
	// Send the HTTP/2 preface. If the server has accepted the client, it responds with a settings
	// frame.
	_, err = conn.Write([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00"))
	if err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("%s neither serves nor refuses: %v", address, err)
	}
	return err
}
