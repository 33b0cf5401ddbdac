package server

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/types"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/multiraft/peer"
)

// certificates writes a new CA to dir, and a certificate and key for each entry of hosts, which
// maps member names to host names.
func certificates(t *testing.T, dir string, hosts map[string]string) {
	write := func(name string, content []byte) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	ca := testutil.NewCA(t, "authority")
	write("ca.pem", ca.PEM)
	for name, host := range hosts {
		cert := ca.Issue(t, name, host)
		write(name+".pem", cert.PEM)
		write(name+".key", cert.KeyPEM)
	}
}

// After the CA and all certificates have been replaced, running members accept and trust a peer
// that has only the new ones.
func TestReplacedPeerCAIsTrustedWithoutRestart(t *testing.T) {
	c := newCluster(t, 2)
	url := func(i int) string { return strings.Replace(c.peers[i], "http://", "https://", 1) }
	hosts := map[string]string{"m0": "127.0.0.1", "m1": "127.0.0.1"}
	certificates(t, c.dir, hosts)
	defer c.stop(0, 1)
	secure := func(cfg *config.Config) {
		cfg.ListenPeerURLs = types.MustNewURLs([]string{map[string]string{"m0": url(0), "m1": url(1)}[cfg.Name]})
		cfg.AdvertisePeerURLs, cfg.InitialCluster = cfg.ListenPeerURLs, "m0="+url(0)+",m1="+url(1)
		tls := &cfg.PeerTLS
		tls.CertFile, tls.KeyFile = filepath.Join(c.dir, cfg.Name+".pem"), filepath.Join(c.dir, cfg.Name+".key")
		tls.TrustedCAFile, tls.ClientCertAuth = filepath.Join(c.dir, "ca.pem"), true
		require.NoError(t, cfg.SetupTLS(cfg.Logger))
	}
	c.startWith(t, secure, 0, 1)
	certificates(t, c.dir, hosts)
	c.stop(1)
	c.startWith(t, secure, 1)
	for i := range 2 {
		_, err := c.client(t, i).Put(t.Context(), "k", "v")
		require.NoError(t, err)
	}
}

// Two members with separate certificates trust each other, but one member's certificate cannot be
// used to impersonate the other.
func TestPeerCannotImpersonateAnotherMember(t *testing.T) {
	c := newCluster(t, 2)
	urls := map[string]string{
		"m0": strings.Replace(c.peers[0], "http://", "https://", 1),
		"m1": strings.Replace(c.peers[1], "http://127.0.0.1", "https://localhost", 1),
	}
	certificates(t, c.dir, map[string]string{"m0": "127.0.0.1", "m1": "localhost"})
	defer c.stop(0, 1)
	secure := func(cfg *config.Config) {
		cfg.ListenPeerURLs = types.MustNewURLs([]string{urls[cfg.Name]})
		cfg.AdvertisePeerURLs, cfg.InitialCluster = cfg.ListenPeerURLs, "m0="+urls["m0"]+",m1="+urls["m1"]
		tls := &cfg.PeerTLS
		tls.CertFile, tls.KeyFile = filepath.Join(c.dir, cfg.Name+".pem"), filepath.Join(c.dir, cfg.Name+".key")
		tls.TrustedCAFile, tls.ClientCertAuth = filepath.Join(c.dir, "ca.pem"), true
		require.NoError(t, cfg.SetupTLS(cfg.Logger))
	}
	c.startWith(t, secure, 0, 1)
	_, err := c.client(t, 1).Put(t.Context(), "k", "v")
	require.NoError(t, err)

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	id := c.members[0].host.Identity
	for i, want := range []string{"is that of member", "taken part in the cluster already"} {
		config, err := c.members[i].host.Config.PeerClientTLS()
		require.NoError(t, err)
		var refused *peer.RefusedError
		require.ErrorAs(t, peer.Probe(ctx, urls["m0"], config, id.Cluster, c.members[1].host.Identity.Member, id.Member), &refused)
		require.Contains(t, refused.Reason, want)
	}
}
