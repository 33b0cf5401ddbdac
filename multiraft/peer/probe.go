package peer

import (
	"context"
	"crypto/tls"

	"github.com/kvd-io/kvd/version"
)

// Probe asks another member whether it would accept the member from, which is not running yet. It
// sends a handshake to the member with the ID to, and disconnects. A *RefusedError reports why the
// member from would be rejected: it belongs to another cluster, was removed, is too old (TooOld),
// or has already run (Began). clientTLS is used for https and unixs URLs.
//
// Every member probes all others at bootstrap. Probe avoids gRPC, so that a member's HTTP/2 traffic
// comes only from clients, which etcd's own tests expect.
func Probe(ctx context.Context, url string, clientTLS *tls.Config, cluster, from, to uint64) error {
	conn, err := dialURL(ctx, url, clientTLS)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	r, err := greet(ctx, conn, hello{version: protocolVersion, channel: channelProbe, cluster: cluster, from: from, to: to,
		level: version.Newest, at: url})
	if err == nil && r.status != statusOK {
		err = &RefusedError{Member: r.member, Reason: r.reason, status: r.status}
	}
	return err
}
