package config

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/certfile"
)

// reloaded is the parsed content of a file that operators replace in place. While the file is
// missing, half written or invalid, the last good content stays in force.
type reloaded[T any] struct {
	path  string
	parse func(path string, content []byte) (T, error)
	log   *zap.Logger

	mu sync.Mutex
	// content is what the file held when value was parsed.
	content []byte
	value   T
	// problem is the last error that was logged.
	problem string
}

// get reads the file and returns its last good content.
func (r *reloaded[T]) get() T {
	r.mu.Lock()
	defer r.mu.Unlock()
	err := r.loadLocked()
	if err == nil {
		r.problem = ""
	} else if r.problem != err.Error() {
		r.problem = err.Error()
		r.log.Warn("cannot reload a TLS file; its previous content stays in force", zap.String("file", r.path), zap.Error(err))
	}
	return r.value
}

func (r *reloaded[T]) loadLocked() error {
	content, err := os.ReadFile(r.path)
	if err != nil || r.content != nil && bytes.Equal(content, r.content) {
		return err
	}
	value, err := r.parse(r.path, content)
	if err != nil {
		return err
	}
	if r.content != nil {
		r.log.Info("reloaded a TLS file", zap.String("file", r.path))
	}
	r.content, r.value = content, value
	return nil
}

// trustedCAs reloads a port's trusted CA file. It starts with the pool that was read at startup.
func trustedCAs(info *transport.TLSInfo, initial *x509.CertPool) *reloaded[*x509.CertPool] {
	r := &reloaded[*x509.CertPool]{path: info.TrustedCAFile, parse: parseCAs, log: cmp.Or(info.Logger, zap.NewNop()), value: initial}
	r.get()
	return r
}

// parseCAs parses a bundle of CA certificates. It rejects a bundle that is truncated in the middle
// of a certificate, even if the preceding certificates are valid.
func parseCAs(path string, content []byte) (*x509.CertPool, error) {
	if err := certfile.Check(path, content); err != nil {
		return nil, err
	}
	pool, blocks, rest := x509.NewCertPool(), 0, content
	for {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			break
		}
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("%s holds a %s that is not a certificate: %w", path, block.Type, err)
		}
		pool.AddCert(certificate)
		blocks++
	}
	const begin = "-----BEGIN "
	rest = bytes.TrimSpace(rest)
	if bytes.Count(content, []byte(begin)) != blocks || len(rest) > 0 && bytes.HasPrefix([]byte(begin), rest) {
		return nil, fmt.Errorf("%s holds an incomplete certificate", path)
	}
	return pool, nil
}

// parseRevoked returns the serial numbers in a certificate revocation list.
func parseRevoked(path string, content []byte) (map[string]bool, error) {
	list, err := x509.ParseRevocationList(content)
	if err != nil {
		return nil, fmt.Errorf("%s does not hold a list in DER form: %w", path, err)
	}
	serials := make(map[string]bool, len(list.RevokedCertificateEntries))
	for _, entry := range list.RevokedCertificateEntries {
		serials[string(entry.SerialNumber.Bytes())] = true
	}
	return serials, nil
}

// lastValidPair wraps read, a callback from etcd's transport package that loads a certificate and
// its key. The callback logs its own failures and ignores its argument.
//
// While the files are missing, incomplete or mismatched, the wrapper keeps returning the last valid
// pair. This is needed because an operator cannot replace both files at the same instant.
func lastValidPair[T any](read func(*T) (*tls.Certificate, error)) func(*T) (*tls.Certificate, error) {
	if read == nil {
		return nil
	}
	var last atomic.Pointer[tls.Certificate]
	get := func(handshake *T) (*tls.Certificate, error) {
		pair, err := read(handshake)
		if err == nil {
			last.Store(pair)
			return pair, nil
		}
		if pair = last.Load(); pair != nil {
			return pair, nil
		}
		return nil, err
	}
	_, _ = get(new(T)) // remember a valid pair now, because the files may be replaced before the first handshake
	return get
}

// serverTLS returns the configuration of a port. It reads the port's certificate, trusted CAs and
// revocation list at each handshake.
func serverTLS(info *transport.TLSInfo) (*tls.Config, error) {
	config, err := info.ServerConfig()
	if err != nil {
		return nil, err
	}
	config.GetCertificate = lastValidPair(config.GetCertificate)
	if info.CRLFile != "" {
		revoked := &reloaded[map[string]bool]{path: info.CRLFile, parse: parseRevoked, log: cmp.Or(info.Logger, zap.NewNop())}
		if err := revoked.loadLocked(); err != nil {
			return nil, err
		}
		config.VerifyConnection = func(state tls.ConnectionState) error {
			serials := revoked.get()
			for _, certificate := range state.PeerCertificates {
				if serial := certificate.SerialNumber.Bytes(); serials[string(serial)] {
					return fmt.Errorf("transport: certificate serial %x revoked", serial)
				}
			}
			return nil
		}
	}
	if info.TrustedCAFile != "" {
		trusted := trustedCAs(info, config.ClientCAs)
		config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
			current := config.Clone()
			current.ClientCAs, current.GetConfigForClient = trusted.get(), nil
			return current, nil
		}
	}
	return config, nil
}

// PeerClientTLS returns the TLS configuration for connections to https peers. It is never nil: a
// member without its own certificate still verifies its peers' certificates.
//
// crypto/tls has no hook for reloading a client's trusted CAs. As a workaround, package peer calls
// GetConfigForClient before each connection; crypto/tls itself ignores that field in a client.
func (c *Config) PeerClientTLS() (*tls.Config, error) {
	config, err := c.PeerTLS.ClientConfig()
	if err != nil {
		return nil, fmt.Errorf("certificates for calling peers: %w", err)
	}
	config.GetClientCertificate = lastValidPair(config.GetClientCertificate)
	if c.PeerTLS.TrustedCAFile != "" {
		trusted := trustedCAs(&c.PeerTLS, config.RootCAs)
		config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
			current := config.Clone()
			current.RootCAs, current.GetConfigForClient = trusted.get(), nil
			return current, nil
		}
	}
	return config, nil
}
