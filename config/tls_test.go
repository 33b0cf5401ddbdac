package config

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/tls"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestAutoTLSServesBothPorts(t *testing.T) {
	dir := t.TempDir()
	cfg := parse(t, "--data-dir="+dir, "--auto-tls", "--peer-auto-tls", "--tls-min-version=TLS1.3",
		"--listen-client-urls=https://127.0.0.1:0", "--advertise-client-urls=https://127.0.0.1:1",
		"--listen-peer-urls=https://127.0.0.1:0")
	require.NoError(t, cfg.SetupTLS(zap.NewNop()))
	require.FileExists(t, filepath.Join(dir, "fixtures", "client", "cert.pem"))
	require.FileExists(t, filepath.Join(dir, "fixtures", "peer", "key.pem"))
	made, err := tls.LoadX509KeyPair(filepath.Join(dir, "fixtures", "client", "cert.pem"), filepath.Join(dir, "fixtures", "client", "key.pem"))
	require.NoError(t, err)
	require.NoError(t, made.Leaf.VerifyHostname("127.0.0.1"))
	require.Equal(t, elliptic.P256(), made.Leaf.PublicKey.(*ecdsa.PublicKey).Curve, "browsers know no larger one than P-384")
	require.NoError(t, cfg.SetupTLS(zap.NewNop()))
	again, err := tls.LoadX509KeyPair(filepath.Join(dir, "fixtures", "client", "cert.pem"), filepath.Join(dir, "fixtures", "client", "key.pem"))
	require.NoError(t, err)
	require.Equal(t, made.Certificate, again.Certificate, "it is made once")

	clients, err := cfg.ListenClients()
	require.NoError(t, err)
	serverTLS, err := cfg.ClientServerTLS()
	require.NoError(t, err)
	require.NotNil(t, serverTLS)
	require.Equal(t, uint16(tls.VersionTLS13), serverTLS.MinVersion)
	greet(t, tls.NewListener(clients[0], serverTLS), &tls.Config{InsecureSkipVerify: true})

	peers, err := cfg.ListenPeers()
	require.NoError(t, err)
	require.Equal(t, "https", peers[0].URL.Scheme)
	clientTLS, err := cfg.PeerClientTLS()
	require.NoError(t, err)
	greet(t, peers[0].Listener, clientTLS)
}

// greet connects to a listener and sends one byte over the connection.
func greet(t *testing.T, listener net.Listener, config *tls.Config) {
	t.Helper()
	defer listener.Close()
	go func() {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		_, _ = conn.Write([]byte{42})
	}()
	dialer := &tls.Dialer{NetDialer: &net.Dialer{Timeout: 5 * time.Second}, Config: config}
	conn, err := dialer.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(10*time.Second)))
	got, err := io.ReadAll(conn)
	require.NoError(t, err)
	require.Equal(t, []byte{42}, got)
}

func TestPlainPortsNeedNoTLS(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	cfg := parse(t, "--data-dir="+t.TempDir(), "--listen-client-urls=http://127.0.0.1:0,unix://"+socket,
		"--advertise-client-urls=http://127.0.0.1:1", "--listen-peer-urls=http://127.0.0.1:0", "--socket-reuse-port")
	require.NoError(t, cfg.SetupTLS(zap.NewNop()))
	server, err := cfg.ClientServerTLS()
	require.NoError(t, err)
	require.Nil(t, server)
	peer, err := cfg.PeerServerTLS()
	require.NoError(t, err)
	require.Nil(t, peer)
	listeners, err := cfg.ListenClients()
	require.NoError(t, err)
	require.Len(t, listeners, 2)
	require.FileExists(t, socket)
	require.NoError(t, closeAll(listeners))
	listeners, err = cfg.ListenPeers()
	require.NoError(t, err)
	require.NoError(t, closeAll(listeners))
}

func TestListenErrorNamesThePortThatIsInUse(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	url := "http://" + taken.Addr().String()
	cfg := parse(t, "--listen-peer-urls=http://127.0.0.1:0,"+url)
	_, err = cfg.ListenPeers()
	require.ErrorContains(t, err, "listening for peers on "+url)
	require.ErrorContains(t, err, "address already in use")
}

// parseSecure is like parse, with an https URL for the port whose TLS flags have the given prefix.
func parseSecure(t *testing.T, prefix string, args ...string) *Config {
	t.Helper()
	if prefix == "peer-" {
		return parse(t, append(args, "--listen-peer-urls=https://127.0.0.1:0")...)
	}
	return parse(t, append(args, "--listen-client-urls=https://127.0.0.1:0", "--advertise-client-urls=https://127.0.0.1:1")...)
}

func TestInvalidCertificatesFailStartup(t *testing.T) {
	dir := t.TempDir()
	garbage := filepath.Join(dir, "garbage.pem")
	require.NoError(t, os.WriteFile(garbage, []byte("not a certificate"), 0o600))
	for _, file := range []string{garbage, filepath.Join(dir, "missing.pem")} {
		cfg := parseSecure(t, "", "--cert-file="+file, "--key-file="+file)
		require.ErrorContains(t, cfg.SetupTLS(zap.NewNop()), "certificates of the client port: ")
		cfg = parseSecure(t, "peer-", "--peer-cert-file="+file, "--peer-key-file="+file)
		require.ErrorContains(t, cfg.SetupTLS(zap.NewNop()), "certificates of the peer port: ")
	}
}

func TestCAFileMustContainACertificate(t *testing.T) {
	dir := t.TempDir()
	made := parse(t, "--data-dir="+dir, "--auto-tls", "--listen-client-urls=https://127.0.0.1:0", "--advertise-client-urls=https://127.0.0.1:1")
	require.NoError(t, made.SetupTLS(zap.NewNop()))
	cert, key := filepath.Join(dir, "fixtures", "client", "cert.pem"), filepath.Join(dir, "fixtures", "client", "key.pem")
	empty := filepath.Join(dir, "empty.pem")
	require.NoError(t, os.WriteFile(empty, nil, 0o600))
	for _, row := range []struct{ ca, want string }{
		{cert, ""},
		{empty, "contains no PEM data: it is empty"},
		{key, "that is not a certificate"},
		{filepath.Join(dir, "missing.pem"), "no such file"},
	} {
		for _, prefix := range []string{"", "peer-"} {
			err := parseSecure(t, prefix, "--"+prefix+"cert-file="+cert, "--"+prefix+"key-file="+key,
				"--"+prefix+"trusted-ca-file="+row.ca).SetupTLS(zap.NewNop())
			if row.want == "" {
				require.NoError(t, err)
				continue
			}
			require.ErrorContains(t, err, row.want)
		}
	}
	require.ErrorContains(t, parse(t, "--peer-trusted-ca-file="+empty, "--join=https://127.0.0.1:1").SetupTLS(zap.NewNop()), "it is empty",
		"it also verifies the members that this one calls")
}

// saved re-encodes an ASCII file as a text editor might save it.
func saved(t *testing.T, path, how string) string {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	switch how {
	case "CRLF":
		text = bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n"))
	case "byte-order mark":
		text = append([]byte("\xef\xbb\xbf"), text...)
	case "UTF-16":
		wide := []byte("\xff\xfe")
		for _, c := range text {
			wide = append(wide, c, 0)
		}
		text = wide
	}
	again := filepath.Join(t.TempDir(), "saved.pem")
	require.NoError(t, os.WriteFile(again, text, 0o600))
	return again
}

// If a file's encoding would make the parser skip its first certificate, the file is rejected with
// an explanation.
func TestCertificateFilesWithBOMOrUTF16AreRejected(t *testing.T) {
	dir := t.TempDir()
	made := parse(t, "--data-dir="+dir, "--auto-tls", "--listen-client-urls=https://127.0.0.1:0", "--advertise-client-urls=https://127.0.0.1:1")
	require.NoError(t, made.SetupTLS(zap.NewNop()))
	cert, key := filepath.Join(dir, "fixtures", "client", "cert.pem"), filepath.Join(dir, "fixtures", "client", "key.pem")
	for how, want := range map[string]string{"CRLF": "", "byte-order mark": "begins with a byte-order mark", "UTF-16": "is saved as UTF-16"} {
		for _, files := range [][3]string{{saved(t, cert, how), key, cert}, {cert, saved(t, key, how), cert}, {cert, key, saved(t, cert, how)}} {
			err := parseSecure(t, "", "--cert-file="+files[0], "--key-file="+files[1], "--trusted-ca-file="+files[2]).SetupTLS(zap.NewNop())
			if want == "" {
				require.NoError(t, err)
				continue
			}
			require.ErrorContains(t, err, want)
		}
	}
}

func TestPlaintextOnASecurePeerPortIsLogged(t *testing.T) {
	core, logs := observer.New(zap.DebugLevel)
	cfg := parse(t, "--data-dir="+t.TempDir(), "--peer-auto-tls", "--listen-peer-urls=https://127.0.0.1:0")
	require.NoError(t, cfg.SetupTLS(zap.New(core)))
	listeners, err := cfg.ListenPeers()
	require.NoError(t, err)
	defer func() { require.NoError(t, closeAll(listeners)) }()
	conn, err := net.Dial("tcp", listeners[0].Addr().String())
	require.NoError(t, err)
	defer conn.Close()
	_, err = conn.Write([]byte("GET / HTTP/1.0\r\n\r\n"))
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		return logs.FilterMessage("rejected connection on peer endpoint").Len() == 1
	}, time.Minute, 10*time.Millisecond)
}
