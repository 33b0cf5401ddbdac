package config

import (
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/testutil"
)

// revoking returns a revocation list of ca for one serial number.
func revoking(t *testing.T, ca *testutil.Cert, serial *big.Int) []byte {
	list, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
		Number:                    big.NewInt(1),
		RevokedCertificateEntries: []x509.RevocationListEntry{{SerialNumber: serial, RevocationTime: time.Now()}},
	}, ca.Leaf, ca.PrivateKey.(*ecdsa.PrivateKey))
	require.NoError(t, err)
	return list
}

// clientOf returns a configuration that presents a self-signed certificate and resumes sessions.
func clientOf(ca *testutil.Cert) *tls.Config {
	return &tls.Config{
		InsecureSkipVerify: true, ClientSessionCache: tls.NewLRUClientSessionCache(1),
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &ca.Certificate, nil },
	}
}

// serveGreetings writes one byte to each connection, and returns a function that reports whether a
// client gets it.
func serveGreetings(t *testing.T, l net.Listener) func(*tls.Config) bool {
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			_, _ = conn.Write([]byte{42})
			_ = conn.Close()
		}
	}()
	return func(client *tls.Config) bool {
		conn, err := tls.Dial("tcp", l.Addr().String(), client)
		if err != nil {
			return false
		}
		defer conn.Close()
		got, _ := io.ReadAll(conn)
		return len(got) == 1
	}
}

func TestTrustedCAsAndRevocationsAreReloaded(t *testing.T) {
	for _, port := range []string{"client", "peer"} {
		t.Run(port, func(t *testing.T) {
			dir := t.TempDir()
			write := func(name string, parts ...[]byte) string {
				path := filepath.Join(dir, name)
				require.NoError(t, os.WriteFile(path, slices.Concat(parts...), 0o600))
				return path
			}
			a, b := testutil.NewCA(t, "a", "127.0.0.1"), testutil.NewCA(t, "b", "127.0.0.1")
			elsewhere := testutil.NewCA(t, "elsewhere", "192.0.2.1")
			ca, crl := write("ca", a.PEM), write("crl", revoking(t, a, big.NewInt(9)))
			cfg := parse(t, "--data-dir="+dir, "--auto-tls", "--peer-auto-tls",
				"--listen-client-urls=https://127.0.0.1:0", "--advertise-client-urls=https://127.0.0.1:1", "--listen-peer-urls=https://127.0.0.1:0",
				"--trusted-ca-file="+ca, "--peer-trusted-ca-file="+ca, "--client-crl-file="+crl, "--peer-crl-file="+crl)
			require.NoError(t, cfg.SetupTLS(zap.NewNop()))
			var admits func(*tls.Config) bool
			if port == "peer" {
				opened, err := cfg.ListenPeers()
				require.NoError(t, err)
				admits = serveGreetings(t, opened[0])
			} else {
				opened, err := cfg.ListenClients()
				require.NoError(t, err)
				secure, err := cfg.ClientServerTLS()
				require.NoError(t, err)
				admits = serveGreetings(t, tls.NewListener(opened[0], secure))
			}
			clientA, clientB := clientOf(a), clientOf(b)
			expect := func(step string, wantA, wantB bool) {
				require.Equal(t, [2]bool{wantA, wantB}, [2]bool{admits(clientA), admits(clientB)}, step)
			}
			expect("at start", true, false)
			write("ca", b.PEM, a.PEM)
			expect("both CAs", true, true)
			for _, cut := range []int{3, 100, len(a.PEM) - 10} {
				write("ca", b.PEM, a.PEM[:cut])
				expect("a half-written bundle", true, true)
			}
			write("ca")
			expect("an empty file", true, true)
			require.NoError(t, os.Remove(ca))
			expect("no file", true, true)
			write("ca", b.PEM, elsewhere.PEM)
			expect("the old CA was removed", false, true)
			require.Equal(t, port == "client", admits(clientOf(elsewhere)), "only peers must connect from the address in their SAN")

			revoked := revoking(t, b, b.Leaf.SerialNumber)
			write("crl", revoked[:20])
			expect("a half-written revocation list", false, true)
			write("crl", revoked)
			expect("revoked", false, false)
			write("crl")
			expect("an empty revocation list", false, false)
		})
	}
}

// fakeDNS maps names to addresses and addresses to names.
type fakeDNS map[string][]string

func (d fakeDNS) LookupAddr(ctx context.Context, addr string) ([]string, error) {
	return d.LookupHost(ctx, addr)
}

func (d fakeDNS) LookupHost(_ context.Context, host string) ([]string, error) {
	if d[host] == nil {
		return nil, errors.New("no such host")
	}
	return d[host], nil
}

func TestPeerAddressMustMatchTheSAN(t *testing.T) {
	const ip = "192.0.2.1"
	dns := fakeDNS{ip: {"m1.kvd.example."}, "alias.example": {ip}, "other.example": {"192.0.2.2"}}
	for _, row := range []struct {
		ip    string
		names []string
		fits  bool
	}{
		{fits: true},
		{ip: ip, fits: true},
		{ip: "192.0.2.2"},
		{ip: "192.0.2.2", names: []string{"m1.kvd.example"}, fits: true},
		{names: []string{"*.kvd.example"}, fits: true},
		{names: []string{"unknown.example", "alias.example"}, fits: true},
		{names: []string{"other.example", "*.vd.example", "kvd.example"}},
	} {
		certificate := &x509.Certificate{DNSNames: row.names}
		if row.ip != "" {
			certificate.IPAddresses = []net.IP{net.ParseIP(row.ip)}
		}
		require.Equal(t, row.fits, checkPeerAddress(t.Context(), dns, certificate, ip) == nil, "%+v", row)
	}
}
