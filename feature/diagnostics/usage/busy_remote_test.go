package usage

import (
	"context"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/test/bufconn"
)

func TestClientAddressTrustsForwardedForOnlyFromGateway(t *testing.T) {
	from := func(addr net.Addr, passed ...string) context.Context {
		ctx := peer.NewContext(t.Context(), &peer.Peer{Addr: addr})
		return metadata.NewIncomingContext(ctx, metadata.Pairs(passed...))
	}
	tcp, inside := &net.TCPAddr{IP: net.IPv4(10, 0, 0, 7), Port: 4711}, bufconn.Listen(1).Addr()
	for _, row := range []struct {
		ctx          context.Context
		remote, name string
	}{
		{t.Context(), "", ""},
		{from(tcp), "10.0.0.7:4711", "10.0.0.7"},
		{from(tcp, "x-forwarded-for", "6.6.6.6"), "10.0.0.7:4711", "10.0.0.7"}, // the header is not trusted
		{from(&net.UnixAddr{Name: "/run/kvd.sock", Net: "unix"}), "unix socket", "unix socket"},
		{from(inside), "JSON gateway", "JSON gateway"},
		{from(inside, "x-forwarded-for", "10.0.0.8"), "10.0.0.8", "10.0.0.8"},
		{from(inside, "x-forwarded-for", "6.6.6.6, fd00::8"), "fd00::8", "fd00::8"},
	} {
		require.Equal(t, row.remote, Remote(row.ctx))
		require.Equal(t, row.name, client(row.ctx))
	}
}
