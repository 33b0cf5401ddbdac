package cli

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"
	"syscall"
	"time"

	"golang.org/x/net/http2"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
)

// diagnoseTimeout limits the additional probes that find out why the connection to an endpoint
// failed.
const diagnoseTimeout = 2 * time.Second

// tryEndpoint performs gRPC's handshake with an endpoint and explains a failure in plain words.
// secure is the client's TLS configuration, or nil.
func tryEndpoint(ctx context.Context, endpoint string, secure *tls.Config) error {
	target := ParseEndpoint(endpoint, secure)
	if target.proxied() {
		return nil // gRPC connects through a proxy, so a direct probe proves nothing
	}
	err := target.greet(ctx)
	if err == nil || errors.Is(ctx.Err(), context.Canceled) {
		return err
	}
	look, cancel := context.WithTimeout(context.WithoutCancel(ctx), diagnoseTimeout)
	defer cancel()
	err = target.explain(look, err)
	if notify, ok := ctx.Value(tlsFailureKey{}).(func(string)); ok && errors.As(err, new(certificateError)) {
		notify(endpoint)
	}
	return err
}

// certificateError is a failure that the right --cacert, --cert and --key would prevent.
type certificateError struct{ error }

type tlsFailureKey struct{}

// OnTLSFailure returns a context in which ReachAny and ReachEach call notify, possibly
// concurrently, for each endpoint for which the client lacks the right certificates.
func OnTLSFailure(ctx context.Context, notify func(endpoint string)) context.Context {
	return context.WithValue(ctx, tlsFailureKey{}, notify)
}

// Endpoint holds the network address and TLS configuration for dialing an endpoint.
type Endpoint struct {
	Network, Address string
	// TLS is the TLS configuration, or nil for a plaintext connection.
	TLS *tls.Config
	// certificateRequested is set if the server requested a client certificate.
	certificateRequested bool
}

// ParseEndpoint parses an endpoint as clientv3 does. The URL scheme decides whether TLS is used.
// Without a scheme, TLS is used if secure is not nil.
func ParseEndpoint(endpoint string, secure *tls.Config) *Endpoint {
	scheme, rest, found := strings.Cut(endpoint, "://")
	if !found {
		if scheme, rest, found = strings.Cut(endpoint, ":"); !found || !strings.HasPrefix(scheme, "unix") {
			scheme, rest = "", endpoint
		}
	}
	t := &Endpoint{Network: "tcp", Address: rest}
	name, _, err := net.SplitHostPort(rest)
	if err != nil {
		name = rest
	}
	if strings.HasPrefix(scheme, "unix") {
		t.Network, name = "unix", path.Base(rest)
	}
	if scheme == "http" || secure == nil && scheme != "https" && scheme != "unixs" {
		return t
	}
	t.TLS = &tls.Config{}
	if secure != nil {
		t.TLS = secure.Clone()
	}
	t.TLS.ServerName = cmp.Or(t.TLS.ServerName, name)
	t.TLS.NextProtos = []string{http2.NextProtoTLS}
	own := t.TLS.GetClientCertificate
	t.TLS.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		t.certificateRequested = true
		if own != nil {
			return own(request)
		}
		return new(tls.Certificate), nil
	}
	return t
}

func (t *Endpoint) proxied() bool {
	if t.Network != "tcp" {
		return false
	}
	proxy, err := http.ProxyFromEnvironment(&http.Request{URL: &url.URL{Scheme: "https", Host: t.Address}})
	return err == nil && proxy != nil
}

// dial connects, using TLS if secure is not nil. The connection is closed when ctx ends.
func (t *Endpoint) dial(ctx context.Context, secure *tls.Config) (net.Conn, error) {
	connection, err := new(net.Dialer).DialContext(ctx, t.Network, t.Address)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = connection.Close() })
	if secure == nil {
		return connection, nil
	}
	client := tls.Client(connection, secure)
	if err := client.HandshakeContext(ctx); err != nil {
		_ = connection.Close() // report the handshake error instead
		return nil, err
	}
	return client, nil
}

// greet sends the HTTP/2 preface and waits for the server's SETTINGS frame.
func (t *Endpoint) greet(ctx context.Context) error {
	connection, err := t.dial(ctx, t.TLS)
	if err != nil {
		return err
	}
	defer connection.Close()
	if _, err := connection.Write([]byte(http2.ClientPreface)); err != nil {
		return err
	}
	framer := http2.NewFramer(connection, connection)
	if err := framer.WriteSettings(); err != nil {
		return err
	}
	frame, err := framer.ReadFrame()
	if err != nil {
		return err
	}
	if _, ok := frame.(*http2.SettingsFrame); !ok {
		return errors.New("the server does not support gRPC")
	}
	return nil
}

// explain turns an error from greet into a diagnosis for the user.
func (t *Endpoint) explain(ctx context.Context, err error) error {
	var operation *net.OpError
	var record tls.RecordHeaderError
	var authority x509.UnknownAuthorityError
	var invalid *tls.CertificateVerificationError
	switch {
	case errors.As(err, &operation) && operation.Op == "dial":
		return explainDial(err)
	case timedOut(err):
		return errors.New("the server accepts connections but does not respond")
	case t.TLS == nil && t.speaksTLS(ctx):
		return certificateError{errors.New("the server requires TLS: use an https:// address and set --cacert to its CA certificate")}
	case errors.As(err, &record):
		return errors.New("the server does not use TLS: use an http:// address")
	case errors.As(err, &authority):
		return certificateError{errors.New("the server's certificate is signed by an unknown authority: set --cacert to the correct CA certificate")}
	case errors.As(err, &invalid):
		return fmt.Errorf("the server's certificate is invalid: %s", strings.TrimPrefix(invalid.Err.Error(), "x509: "))
	case t.certificateRequested:
		if refusal := t.refusal(ctx); refusal != nil {
			return certificateError{fmt.Errorf("the server requires a valid client certificate: set --cert and --key (%w)", refusal)}
		}
	}
	return fmt.Errorf("the server did not respond like a kvd member: %w", err)
}

func explainDial(err error) error {
	var dns *net.DNSError
	var address *net.AddrError
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return errors.New("connection refused: no member is listening at this address")
	case errors.As(err, &dns) && dns.IsNotFound:
		return fmt.Errorf("unknown host %s", output.FormatKey([]byte(dns.Name)))
	case errors.As(err, &address):
		return errors.New(address.Err)
	case timedOut(err):
		return errors.New("connection timed out: the host is down, or a firewall is dropping packets")
	}
	return err
}

// timedOut reports whether err is a timeout. That includes net.ErrClosed, because dial closes the
// connection when its context ends.
func timedOut(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed)
}

// speaksTLS reports whether the server responds to a TLS handshake.
func (t *Endpoint) speaksTLS(ctx context.Context) bool {
	// No data is sent, so the certificate need not be verified.
	connection, err := t.dial(ctx, &tls.Config{InsecureSkipVerify: true})
	if err == nil {
		_ = connection.Close() // nothing was written
	}
	return err == nil || isTLSAlert(err)
}

// refusal returns the TLS alert with which the server rejects the client certificate, or nil. The
// server sends that alert after the client has finished its handshake, and the client can read it
// only if it sends no more data. So refusal opens a new connection and writes nothing.
func (t *Endpoint) refusal(ctx context.Context) error {
	connection, err := t.dial(ctx, t.TLS)
	if err == nil {
		defer connection.Close()
		_, err = connection.Read(make([]byte, 1))
	}
	if isTLSAlert(err) {
		return err
	}
	return nil
}

// isTLSAlert reports whether the server ended the handshake with a TLS alert.
func isTLSAlert(err error) bool {
	var operation *net.OpError
	return errors.As(err, &operation) && operation.Op == "remote error"
}
