package peer

import "crypto/tls"

// TLSState returns the state of a gRPC call's connection, or nil without TLS. It lets the audit log
// name the certificate of a process that joins.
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
