package config

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/tlsutil"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/certfile"
	"github.com/kvd-io/kvd/internal/diskutil"
)

// SetupTLS completes ClientTLS and PeerTLS. It reads their files once, so that a wrong path fails
// at startup instead of at the first connection. With --auto-tls or --peer-auto-tls, it generates
// certificates in the data directory. Certificates, trusted CAs and revocation lists are read again
// at each handshake, so that they can be replaced in place.
func (c *Config) SetupTLS(lg *zap.Logger) error {
	lowest, err := tlsutil.GetTLSVersion(c.TLSMinVersion)
	if err != nil {
		return err
	}
	highest, err := tlsutil.GetTLSVersion(c.TLSMaxVersion)
	if err != nil {
		return err
	}
	suites, err := tlsutil.GetCipherSuites(c.CipherSuites)
	if err != nil {
		return err
	}
	client := append(types.URLs{}, c.ListenClientURLs...)
	for _, port := range []struct {
		name string
		info *transport.TLSInfo
		auto bool
		urls types.URLs
	}{
		{"client", &c.ClientTLS, c.ClientAutoTLS, append(client, c.ListenClientHTTPURLs...)},
		{"peer", &c.PeerTLS, c.PeerAutoTLS, c.ListenPeerURLs},
	} {
		if port.auto && port.info.Empty() {
			if err := c.selfCertify(lg, port.name, port.info, port.urls); err != nil {
				return err
			}
		}
		port.info.Logger = lg
		port.info.MinVersion, port.info.MaxVersion, port.info.CipherSuites = lowest, highest, suites
		port.info.HandshakeFailure = logHandshake(lg, port.name)
		if err := checkTLSFiles(port.name, port.info); err != nil {
			return err
		}
		if port.info.Empty() {
			continue
		}
		if _, err := port.info.ServerConfig(); err != nil {
			return fmt.Errorf("certificates of the %s port: %w", port.name, err)
		}
	}
	if c.DiscoverySRV != "" && c.PeerTLS.TrustedCAFile == "" {
		c.PeerTLS.ServerName = c.DiscoverySRV
	}
	return nil
}

// CheckTLS validates the files that SetupTLS reads, and reports every problem. Unlike SetupTLS, it
// changes neither c nor the data directory.
func (c *Config) CheckTLS() []error {
	var wrong problems
	wrong.add(checkTLSFiles("client", &c.ClientTLS))
	wrong.add(checkTLSFiles("peer", &c.PeerTLS))
	return wrong
}

// checkTLSFiles validates the TLS files of a port. The library that reloads them at each handshake
// accepts only PEM, and gives unhelpful errors for other formats.
func checkTLSFiles(port string, info *transport.TLSInfo) error {
	// The peer CA is used to verify other members even if this member has no certificate.
	if !info.Empty() || port == "peer" {
		if err := checkAuthorities(info.TrustedCAFile); err != nil {
			return fmt.Errorf("trusted CA of the %s port: %w", port, err)
		}
	}
	if info.Empty() {
		return nil
	}
	for _, pair := range [][2]string{{info.CertFile, info.KeyFile}, {info.ClientCertFile, info.ClientKeyFile}} {
		if err := checkPair(pair[0], pair[1]); err != nil {
			return fmt.Errorf("certificates of the %s port: %w", port, err)
		}
	}
	if err := checkRevocations(info.CRLFile); err != nil {
		return fmt.Errorf("revocation list of the %s port: %w", port, err)
	}
	return nil
}

// checkPair checks that a certificate file and its key file can be read and match each other.
func checkPair(certFile, keyFile string) error {
	if certFile == "" || keyFile == "" {
		return nil
	}
	cert, err := certfile.Read(certFile)
	if err != nil {
		return err
	}
	key, err := certfile.Read(keyFile)
	if err != nil {
		return err
	}
	if _, err := tls.X509KeyPair(cert, key); err != nil {
		return fmt.Errorf("%s with the key %s: %w", certFile, keyFile, err)
	}
	return nil
}

// checkAuthorities checks a file of CA certificates, which is read again at each handshake. An
// empty one would reject every connection.
func checkAuthorities(path string) error {
	if path == "" {
		return nil
	}
	b, err := certfile.Read(path)
	if err != nil {
		return err
	}
	for block, rest := pem.Decode(b); block != nil; block, rest = pem.Decode(rest) {
		if _, err := x509.ParseCertificate(block.Bytes); err != nil {
			return fmt.Errorf("%s contains a %s that is not a certificate: %w", path, block.Type, err)
		}
	}
	return nil
}

// checkRevocations validates a certificate revocation list, which is reloaded at each handshake. As
// in etcd, it must be DER-encoded.
func checkRevocations(path string) error {
	if path == "" {
		return nil
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if _, err := x509.ParseRevocationList(b); err != nil {
		if block, _ := pem.Decode(b); block != nil {
			return fmt.Errorf(
				"%s is in PEM format, but DER format is required: convert it (openssl crl -in %s -outform der -out NEW)",
				path, path)
		}
		return fmt.Errorf("%s does not contain a revocation list in DER format: %w", path, err)
	}
	return nil
}

// selfCertify configures info with a generated self-signed certificate, and keeps the port's other
// TLS options.
func (c *Config) selfCertify(lg *zap.Logger, name string, info *transport.TLSInfo, urls types.URLs) error {
	hosts := make([]string, len(urls))
	for i, url := range urls {
		hosts[i] = url.Host
	}
	if c.SelfSignedCertValidity > 0 { // otherwise transport.SelfCert below reports the error
		if err := makeCertificate(c.fixtures(name), hosts, c.SelfSignedCertValidity); err != nil {
			return fmt.Errorf("generating a certificate for the %s port: %w", name, err)
		}
	}
	made, err := transport.SelfCert(lg, c.fixtures(name), hosts, c.SelfSignedCertValidity)
	if err != nil {
		return fmt.Errorf("generating a certificate for the %s port: %w", name, err)
	}
	made.ClientCertAuth, made.TrustedCAFile = info.ClientCertAuth, info.TrustedCAFile
	made.CRLFile, made.SkipClientSANVerify = info.CRLFile, info.SkipClientSANVerify
	made.AllowedCNs, made.AllowedHostnames = info.AllowedCNs, info.AllowedHostnames
	*info = made
	return nil
}

// logHandshake logs failed handshakes, except for peers that simply disconnected.
func logHandshake(lg *zap.Logger, port string) func(*tls.Conn, error) {
	message := "rejected connection on " + port + " endpoint"
	return func(conn *tls.Conn, err error) {
		state := conn.ConnectionState()
		fields := []zap.Field{
			zap.String("remote-addr", conn.RemoteAddr().String()),
			zap.String("server-name", state.ServerName),
		}
		if len(state.PeerCertificates) > 0 {
			certificate := state.PeerCertificates[0]
			ips := make([]string, len(certificate.IPAddresses))
			for i, ip := range certificate.IPAddresses {
				ips[i] = ip.String()
			}
			fields = append(fields, zap.String("common-name", certificate.Subject.CommonName),
				zap.String("ip-addresses", strings.Join(ips, ",")), zap.Strings("dns-names", certificate.DNSNames))
		}
		fields = append(fields, zap.Error(err))
		if errors.Is(err, io.EOF) {
			lg.Debug(message, fields...)
			return
		}
		lg.Warn(message, fields...)
	}
}

// ClientServerTLS returns the TLS configuration of the client port, or nil if the port does not use
// TLS.
func (c *Config) ClientServerTLS() (*tls.Config, error) {
	if c.ClientTLS.Empty() || !Secure(slices.Concat(c.ListenClientURLs, c.ListenClientHTTPURLs, c.ListenMetricsURLs)) {
		return nil, nil
	}
	return serverTLS(&c.ClientTLS)
}

// PeerServerTLS returns the TLS configuration of the peer port, or nil if the port does not use
// TLS. It does not check a peer's address against its certificate's SAN; only the listeners from
// ListenPeers do that.
func (c *Config) PeerServerTLS() (*tls.Config, error) {
	if c.PeerTLS.Empty() || !Secure(c.ListenPeerURLs) {
		return nil, nil
	}
	return serverTLS(&c.PeerTLS)
}

// makeCertificate generates the self-signed certificate for --auto-tls at the path that etcd's
// library expects, unless it exists. The library would otherwise generate one with an elliptic
// curve that browsers do not support.
func makeCertificate(dir string, hosts []string, years uint) error {
	certPath, keyPath := filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	_, certErr := os.Stat(certPath)
	_, keyErr := os.Stat(keyPath)
	if certErr == nil && keyErr == nil {
		return nil
	}
	if err := errors.Join(unlessMissing(certErr), unlessMissing(keyErr)); err != nil {
		return err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	now := time.Now()
	about := x509.Certificate{
		Subject:   pkix.Name{Organization: []string{"kvd"}},
		NotBefore: now, NotAfter: now.AddDate(int(years), 0, 0),
		KeyUsage:    x509.KeyUsageDigitalSignature | x509.KeyUsageCRLSign | x509.KeyUsageCertSign,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, BasicConstraintsValid: true, IsCA: true,
	}
	for _, host := range hosts {
		name, _, err := net.SplitHostPort(host)
		if err != nil {
			name = host
		}
		if ip := net.ParseIP(name); ip != nil {
			about.IPAddresses = append(about.IPAddresses, ip)
		} else {
			about.DNSNames = append(about.DNSNames, name)
		}
	}
	cert, err := x509.CreateCertificate(rand.Reader, &about, &about, &key.PublicKey, key)
	if err != nil {
		return err
	}
	private, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := diskutil.WriteAtomically(keyPath, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: private})); err != nil {
		return err
	}
	if err := diskutil.WriteAtomically(certPath, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})); err != nil {
		return err
	}
	// Clients that run as other users need to read this file to trust the certificate.
	return os.Chmod(certPath, 0o644)
}

func unlessMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
