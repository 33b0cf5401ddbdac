package peer

import (
	"context"
	"crypto/tls"
	"net/netip"

	"github.com/kvd-io/kvd/version"
)

// Probe asks a running member whether it would accept a member that is not running yet. It sends a
// handshake and then disconnects. The last two arguments are the ID of the member that wants to
// start, and the ID of the running member. clientTLS is used for https and unixs URLs.
//
// A *RefusedError reports why the starting member would be rejected: it belongs to another cluster,
// was removed or has already run (Began), or one of the two builds is too old (TooOld).
//
// Every member probes all other members at bootstrap. Probe does not use gRPC, because etcd's own
// tests expect all of a member's HTTP/2 traffic to come from clients.
func Probe(ctx context.Context, url string, clientTLS *tls.Config, cluster, from, to uint64) error {
	conn, err := dialURL(ctx, url, netip.Addr{}, clientTLS)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	r, err := greet(ctx, conn, hello{version: protocolVersion, channel: channelProbe, cluster: cluster, from: from, to: to,
		level: version.Newest, at: url})
	if err != nil {
		return err
	}
	if r.status != statusOK {
		return &RefusedError{Member: r.member, Reason: r.reason, status: r.status}
	}
	return r.checkLevel(version.Level0)
}
