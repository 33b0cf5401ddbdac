package peer

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"iter"
	"net"
	"net/url"
)

// certified checks that the member with the ID from may use the client certificate of a connection.
// The certificate is rejected if it belongs to another member: it names a host in that other
// member's peer URLs, and no host in the peer URLs of from.
//
// All other certificates are accepted, because many clusters share one certificate or a wildcard,
// run several members on one host, or name no host. An unknown host name is accepted too, because
// the connecting member may have moved while the local member was down.
func (m *Mesh) certified(conn net.Conn, from uint64) error {
	if m.cfg.Members == nil {
		return nil
	}
	secure, ok := conn.(*tls.Conn)
	if !ok {
		return nil
	}
	chains := secure.ConnectionState().VerifiedChains
	if len(chains) == 0 || len(chains[0]) == 0 {
		return nil // without mutual TLS, there is no certificate to check
	}
	if owner := ownerOf(chains[0][0], from, m.cfg.Members()); owner != 0 {
		return fmt.Errorf(
			"the certificate is that of member %016x, not of %016x: it names a host that only the first member's peer URLs use",
			owner, from)
	}
	return nil
}

// ownerOf checks whether a peer may use cert, given the member ID that the peer claims to have. It
// returns 0 if so. Otherwise it returns the ID of the other member that cert belongs to, or the
// lowest such ID if several members match.
func ownerOf(cert *x509.Certificate, claimed uint64, members iter.Seq2[uint64, []string]) uint64 {
	owner, listed := uint64(0), false
	for member, urls := range members {
		listed = listed || member == claimed
		named, local := names(cert, urls)
		switch {
		case member == claimed && (named || local):
			return 0
		case named && (owner == 0 || member < owner):
			owner = member
		}
	}
	if !listed {
		return 0 // the claimed member's peer URLs are unknown, so a mismatch cannot be proved
	}
	return owner
}

// names compares a certificate with a member's peer URLs. The first result is true if the
// certificate is valid for the host of one of the URLs. The second result is true if one of the
// URLs is a Unix socket, which has no host.
func names(cert *x509.Certificate, urls []string) (named, local bool) {
	for _, raw := range urls {
		u, err := url.Parse(raw)
		switch {
		case err != nil:
		case u.Scheme == "unix" || u.Scheme == "unixs":
			local = true
		default:
			named = named || cert.VerifyHostname(u.Hostname()) == nil
		}
	}
	return named, local
}
