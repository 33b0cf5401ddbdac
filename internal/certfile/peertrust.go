package certfile

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"os"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// The texts of the warning that the peer port accepts client certificates: the setting concerned,
// the risk, and the fix.
const (
	Setting = "peer-trusted-ca-file"
	Risk    = "the peer port accepts certificates from the client CA, so a client can join as a member and read or change all data"
	Advice  = "give the peer port its own CA, or list the members in --peer-cert-allowed-cn (docs/security.md)"
)

// PeerPortAcceptsClients reports whether a certificate from a CA of the client port is also valid
// on the peer port.
func PeerPortAcceptsClients(client, peer *transport.TLSInfo) bool {
	if len(peer.AllowedCNs) > 0 || len(peer.AllowedHostnames) > 0 {
		return false
	}
	peerCAs := Certificates(peer.TrustedCAFile)
	for _, clientCA := range Certificates(client.TrustedCAFile) {
		for _, peerCA := range peerCAs {
			// The peer port accepts clients if both CAs have the same key. It also does if the peer
			// CA has signed the client CA, because a client can send the client CA as an
			// intermediate certificate.
			if bytes.Equal(clientCA.RawSubjectPublicKeyInfo, peerCA.RawSubjectPublicKeyInfo) ||
				bytes.Equal(clientCA.RawIssuer, peerCA.RawSubject) && clientCA.CheckSignatureFrom(peerCA) == nil {
				return true
			}
		}
	}
	return false
}

// Certificates returns the valid certificates in a PEM file, or none if it cannot be read.
func Certificates(path string) (all []*x509.Certificate) {
	content, _ := os.ReadFile(path)
	for block, rest := pem.Decode(content); block != nil; block, rest = pem.Decode(rest) {
		if certificate, err := x509.ParseCertificate(block.Bytes); err == nil {
			all = append(all, certificate)
		}
	}
	return all
}
