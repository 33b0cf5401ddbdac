package config

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// peerHandshakeTimeout bounds the TLS handshake of a peer, including the DNS lookups for its SAN.
const peerHandshakeTimeout = 10 * time.Second

// peerListener accepts the TLS connections of peers that pass the checks of etcd's peer port.
// etcd's own listener cannot be used, because it reads the trusted CAs only once.
type peerListener struct {
	net.Listener
	config *tls.Config
	info   *transport.TLSInfo

	accepted chan accepted
	ctx      context.Context
	cancel   context.CancelFunc
	wg       sync.WaitGroup
}

type accepted struct {
	conn net.Conn
	err  error
}

func newPeerListener(plain net.Listener, config *tls.Config, info *transport.TLSInfo) *peerListener {
	l := &peerListener{Listener: plain, config: config, info: info, accepted: make(chan accepted)}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.wg.Go(l.run)
	return l
}

// run accepts connections and performs each handshake in its own goroutine, so that a stalled
// client delays no other.
func (l *peerListener) run() {
	for {
		plain, err := l.Listener.Accept()
		if err != nil {
			if !l.deliver(accepted{err: err}) {
				return
			}
			continue
		}
		l.wg.Go(func() {
			conn := tls.Server(plain, l.config)
			err := l.verify(conn)
			if err != nil && l.ctx.Err() == nil && l.info.HandshakeFailure != nil {
				l.info.HandshakeFailure(conn, err)
			}
			if err != nil || !l.deliver(accepted{conn: conn}) {
				_ = conn.Close()
			}
		})
	}
}

func (l *peerListener) deliver(a accepted) bool {
	select {
	case l.accepted <- a:
		return true
	case <-l.ctx.Done():
		return false
	}
}

func (l *peerListener) verify(conn *tls.Conn) error {
	ctx, cancel := context.WithTimeout(l.ctx, peerHandshakeTimeout)
	defer cancel()
	if err := conn.HandshakeContext(ctx); err != nil {
		return err
	}
	certificates := conn.ConnectionState().PeerCertificates
	remote, isTCP := conn.RemoteAddr().(*net.TCPAddr)
	if len(certificates) == 0 || !isTCP || l.info.SkipClientSANVerify {
		return nil
	}
	return checkPeerAddress(ctx, net.DefaultResolver, certificates[0], remote.IP.String())
}

// Accept implements net.Listener.
func (l *peerListener) Accept() (net.Conn, error) {
	select {
	case a := <-l.accepted:
		return a.conn, a.err
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *peerListener) Close() error {
	l.cancel()
	err := l.Listener.Close()
	l.wg.Wait()
	return err
}

// resolver is the part of net.Resolver that checkPeerAddress needs.
type resolver interface {
	LookupAddr(ctx context.Context, addr string) ([]string, error)
	LookupHost(ctx context.Context, host string) ([]string, error)
}

// checkPeerAddress verifies that a certificate was issued for the IP address that its holder
// connects from. The certificate must list the address, a name that resolves to the address, or a
// name or wildcard that matches the reverse lookup. As in etcd, a certificate without a SAN fits
// any address.
func checkPeerAddress(ctx context.Context, dns resolver, certificate *x509.Certificate, ip string) error {
	if len(certificate.IPAddresses) > 0 {
		if err := certificate.VerifyHostname(ip); err == nil || len(certificate.DNSNames) == 0 {
			return err
		}
	}
	if len(certificate.DNSNames) == 0 {
		return nil
	}
	reverse, failures := dns.LookupAddr(ctx, ip)
	for _, name := range certificate.DNSNames {
		if slices.ContainsFunc(reverse, func(host string) bool {
			host = strings.TrimSuffix(host, ".")
			return host == name || strings.HasPrefix(name, "*.") && strings.HasSuffix(host, name[1:])
		}) {
			return nil
		}
	}
	for _, name := range certificate.DNSNames {
		if strings.HasPrefix(name, "*.") {
			continue
		}
		addresses, err := dns.LookupHost(ctx, name)
		if slices.Contains(addresses, ip) {
			return nil
		}
		failures = errors.Join(failures, err)
	}
	err := fmt.Errorf("tls: %q does not match any of DNSNames %q", ip, certificate.DNSNames)
	if failures != nil {
		err = fmt.Errorf("%w (%w)", err, failures)
	}
	return err
}
