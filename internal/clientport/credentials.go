package clientport

import (
	"context"
	"crypto/tls"
	"errors"
	"net"

	"google.golang.org/grpc/credentials"

	"github.com/kvd-io/kvd/internal/reqctx"
)

// Vouched wraps a client connection together with the client's identity, which has already been
// verified. Typically, another member has authenticated the client and then forwarded the
// connection.
type Vouched struct {
	net.Conn
	// TLS is nil for a plaintext connection.
	TLS *tls.ConnectionState
	// Administrator is set if the client is authenticated as root in the host cluster. See
	// reqctx.Administrator.
	Administrator bool
	Caller        reqctx.Caller
	From          net.Addr
}

// RemoteAddr implements net.Conn.
func (c *Vouched) RemoteAddr() net.Addr { return c.From }

// State returns the TLS state of a connection from a Port, or nil for plaintext. net/http cannot
// find the state itself if the TLS connection is wrapped.
func State(conn net.Conn) *tls.ConnectionState {
	switch c := conn.(type) {
	case *peekedConn:
		return State(c.Conn)
	case *Vouched:
		return c.TLS
	case *tls.Conn:
		return new(c.ConnectionState())
	}
	return nil
}

// Credentials are gRPC server credentials for connections from a Port, which has already done the
// TLS handshake. They make the client's certificates available to handlers.
type Credentials struct{}

// ServerHandshake implements credentials.TransportCredentials.
func (Credentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if c, ok := conn.(*Vouched); ok && c.Administrator {
		return conn, reqctx.Administrator{Caller: c.Caller}, nil
	}
	if state := State(conn); state != nil {
		return conn, credentials.TLSInfo{
			State:          *state,
			CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity},
		}, nil
	}
	return conn, plaintext{credentials.CommonAuthInfo{SecurityLevel: credentials.NoSecurity}}, nil
}

type plaintext struct{ credentials.CommonAuthInfo }

// AuthType implements credentials.AuthInfo.
func (plaintext) AuthType() string { return "insecure" }

// ClientHandshake implements credentials.TransportCredentials. It always fails, because these
// credentials are only for servers.
func (Credentials) ClientHandshake(context.Context, string, net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errors.New("credentials of a server")
}

// Info implements credentials.TransportCredentials.
func (Credentials) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "handed"}
}

// Clone implements credentials.TransportCredentials.
func (c Credentials) Clone() credentials.TransportCredentials { return c }

// OverrideServerName implements credentials.TransportCredentials.
func (Credentials) OverrideServerName(string) error { return nil }
