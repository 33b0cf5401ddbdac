package peer

import (
	"crypto/tls"

	caller "github.com/kvd-io/kvd/internal/request/remote"
)

var _ caller.PeerAuthInfo = handedInfo{}

// TLSState returns the TLS state of a gRPC call's connection, or nil without TLS. The audit log
// uses it to record the certificate of a process that joins the cluster.
func (i handedInfo) TLSState() *tls.ConnectionState {
	if i.conn == nil {
		return nil
	}
	secure, ok := i.conn.Conn.(*tls.Conn)
	if !ok {
		return nil
	}
	return new(secure.ConnectionState())
}
