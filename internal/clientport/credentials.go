package clientport

import (
	"context"
	"crypto/tls"
	"errors"
	"net"

	"google.golang.org/grpc/credentials"

	"github.com/kvd-io/kvd/internal/remote"
)

// Vouched is a connection whose client another member has already authenticated.
type Vouched struct {
	net.Conn
	// TLS is nil without.
	TLS *tls.ConnectionState
	// Administrator: see remote.Administrator.
	Administrator bool
	Caller        remote.Caller
	From          net.Addr
}

// RemoteAddr implements net.Conn.
func (c *Vouched) RemoteAddr() net.Addr { return c.From }

// State is the TLS of a connection that a Port has handed over, or nil. net/http does not see it
// where the first bytes were read already.
func State(conn net.Conn) *tls.ConnectionState {
	switch c := conn.(type) {
	case *begunConn:
		return State(c.Conn)
	case *Vouched:
		return c.TLS
	case *tls.Conn:
		return new(c.ConnectionState())
	}
	return nil
}

// Credentials are gRPC's for connections of a Port, whose TLS is done. They show the client's
// certificates to handlers.
type Credentials struct{}

// ServerHandshake implements credentials.TransportCredentials.
func (Credentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if c, ok := conn.(*Vouched); ok && c.Administrator {
		return conn, remote.Administrator{Caller: c.Caller}, nil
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

// ClientHandshake implements credentials.TransportCredentials; no client has these.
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
