package auth

import (
	"context"
	"net"
	"net/netip"

	"google.golang.org/grpc/peer"

	"github.com/kvd-io/kvd/internal/request/remote"
	"github.com/kvd-io/kvd/mvcc/writers"
)

// Writer returns the author of the writes that are made with ctx. For a client request, the author
// consists of the client's address and a name: the authenticated user, or else the common name of
// the client's certificate. For kvd's internal writes, it is the value set by writers.As.
func Writer(ctx context.Context) writers.Writer {
	w := writers.Of(ctx)
	p, ok := peer.FromContext(ctx)
	if !ok {
		return w
	}
	if w.User = markOf(ctx).user; w.User == "" {
		w.User = commonName(ctx)
	}
	switch a := p.Addr.(type) {
	case nil:
	case *net.TCPAddr:
		w.Address = a.AddrPort().Addr().Unmap().WithZone("")
	case *net.UnixAddr:
		w.Socket = true
	default:
		// The address of a JSON gateway client may be unknown.
		w.Address, _ = netip.ParseAddr(remote.Of(ctx))
	}
	return w
}
