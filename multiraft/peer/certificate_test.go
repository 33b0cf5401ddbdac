package peer

import (
	"crypto/tls"
	"iter"
	"maps"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/testutil"
)

func TestCertificateIsAttributedToMemberByHostNames(t *testing.T) {
	ca := testutil.NewCA(t, "authority")
	names := map[uint64][]string{
		1: {"https://m1.example:2380"}, 2: {"https://m2.example:2380"}, 3: {"https://m3.example:2380", "https://10.0.0.3:2380"},
		4: {"https://[fd00::4]:2380"}, 5: {"https://m1.example:2381"}, 6: {"unixs:///run/m6"},
	}
	for _, row := range []struct {
		what    string
		hosts   []string
		claimed uint64
		owner   uint64
	}{
		{"its own", []string{"m1.example"}, 1, 0},
		{"another one's", []string{"m1.example"}, 2, 1},
		{"another one's by address", []string{"10.0.0.3", "localhost"}, 2, 3},
		{"another one's by address of IPv6", []string{"fd00::4"}, 2, 4},
		{"one of its addresses", []string{"10.0.0.3"}, 3, 0},
		{"two members on one host", []string{"m1.example"}, 5, 0},
		{"a wildcard", []string{"*.example"}, 2, 0},
		{"one for all", []string{"m1.example", "m2.example"}, 2, 0},
		{"one for all without names", nil, 2, 0},
		{"a name that stands in no URL", []string{"etcd.internal"}, 2, 0},
		{"a member on a socket", []string{"m1.example"}, 6, 0},
		{"a member that is not known yet", []string{"m1.example"}, 9, 0},
	} {
		require.Equal(t, row.owner, ownerOf(ca.Issue(t, "member", row.hosts...).Leaf, row.claimed, maps.All(names)), row.what)
	}
}

// One member's certificate cannot be used by another member, on the mesh or over gRPC. A
// certificate that names the hosts of both is accepted.
func TestCertificateOfAnotherMemberIsRejected(t *testing.T) {
	ca := testutil.NewCA(t, "authority")
	own, shared := ca.Issue(t, "member", "127.0.0.1").Certificate, ca.Issue(t, "member", "127.0.0.1", "m3.example").Certificate
	n := newTestNet(t)
	table := map[uint64][]string{3: {"https://m3.example:2380"}}
	with := func(cert tls.Certificate) func(*Config) {
		return func(c *Config) {
			c.ServerTLS = &tls.Config{Certificates: []tls.Certificate{own}, ClientCAs: ca.Pool, ClientAuth: tls.RequireAndVerifyClientCert}
			c.ClientTLS = &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: ca.Pool}
			c.Members = func() iter.Seq2[uint64, []string] { return maps.All(table) }
		}
	}
	a, b := n.member(1, with(own)), n.member(2, with(own))
	table[1], table[2] = n.addresses(1), n.addresses(2)
	b.Handle(ChannelRaft, ignore)
	grpc_health_v1.RegisterHealthServer(b.Registrar(), whoami{})
	require.NoError(t, a.Start())
	require.NoError(t, b.Start())
	connect(t, a, b, ChannelRaft)
	checkGRPC(t, a, b)

	for name, cert := range map[string]tls.Certificate{"impostor": own, "shared": shared} {
		third := n.member(3, with(cert))
		require.NoError(t, third.Start())
		err := callWithoutHandshake(t, third, 2)
		if name == "shared" {
			require.Equal(t, "3 true", status.Convert(err).Message())
			connect(t, third, b, ChannelRaft)
		} else {
			require.Equal(t, codes.PermissionDenied, status.Code(err))
			require.Contains(t, refusal(t, third, 2).Reason, "is that of member 000000000000000")
		}
		third.Close()
	}
}

// A gRPC connection may send only maxStrangerBytes until a member's call has been admitted on it.
func TestNonMemberCanSendOnlyFewBytesOverGRPC(t *testing.T) {
	n := newTestNet(t)
	b := n.member(2, func(c *Config) { c.Open = []string{grpc_health_v1.Health_Check_FullMethodName} })
	grpc_health_v1.RegisterHealthServer(b.Registrar(), whoami{})
	require.NoError(t, b.Start())
	cc, err := DialAsNonMember(n.addresses(2)[0], nil)
	require.NoError(t, err)
	defer cc.Close()
	ask := func(service string) error {
		_, err := grpc_health_v1.NewHealthClient(cc).Check(testContext(t), &grpc_health_v1.HealthCheckRequest{Service: service})
		return err
	}
	require.Equal(t, "0 false", status.Convert(ask("x")).Message())
	require.Equal(t, codes.Unavailable, status.Code(ask(strings.Repeat("x", 2*maxStrangerBytes))))
	require.Equal(t, "0 false", status.Convert(ask("x")).Message(), "on another connection")

	// The limit does not apply to a member's connection.
	a := n.member(1, nil)
	mine, err := a.Conn(2)
	require.NoError(t, err)
	large := &grpc_health_v1.HealthCheckRequest{Service: strings.Repeat("x", 2*maxStrangerBytes)}
	stream, err := grpc_health_v1.NewHealthClient(mine).Watch(testContext(t), large)
	require.NoError(t, err)
	_, err = stream.Recv()
	require.Equal(t, "1 true", status.Convert(err).Message())
}
