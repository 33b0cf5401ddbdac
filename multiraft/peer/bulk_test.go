package peer

import (
	"context"
	"crypto/tls"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/version"
)

// whoami answers health checks with an error that names the caller.
type whoami struct {
	grpc_health_v1.UnimplementedHealthServer
}

func (whoami) Check(ctx context.Context, _ *grpc_health_v1.HealthCheckRequest) (*grpc_health_v1.HealthCheckResponse, error) {
	from, ok := MemberFrom(ctx)
	return nil, status.Errorf(codes.Aborted, "%d %t", from, ok)
}

func (whoami) Watch(_ *grpc_health_v1.HealthCheckRequest, s grpc.ServerStreamingServer[grpc_health_v1.HealthCheckResponse]) error {
	from, ok := MemberFrom(s.Context())
	return status.Errorf(codes.Aborted, "%d %t", from, ok)
}

func checkGRPC(t *testing.T, from, to *Mesh) {
	t.Helper()
	cc, err := from.Conn(to.MemberID())
	require.NoError(t, err)
	client := grpc_health_v1.NewHealthClient(cc)
	_, err = client.Check(testContext(t), &grpc_health_v1.HealthCheckRequest{}, grpc.WaitForReady(true))
	require.Equal(t, codes.Aborted, status.Code(err), "%v", err)
	require.Equal(t, "1 true", status.Convert(err).Message())
	stream, err := client.Watch(testContext(t), &grpc_health_v1.HealthCheckRequest{})
	require.NoError(t, err)
	_, err = stream.Recv()
	require.Equal(t, "1 true", status.Convert(err).Message())
}

func TestPeerPortServesGRPCOnlyToMembersOfSameCluster(t *testing.T) {
	n := newTestNet(t)
	a, b := n.member(1, nil), n.member(2, nil)
	b.Handle(ChannelRaft, ignore)
	grpc_health_v1.RegisterHealthServer(b.Registrar(), whoami{})
	require.NoError(t, a.Start())
	require.NoError(t, b.Start())
	connect(t, a, b, ChannelRaft)
	checkGRPC(t, a, b)

	stranger := n.member(5, func(c *Config) { c.ClusterID = 0xdd })
	require.Contains(t, callerSeenBy(t, stranger, 2), "cluster ID mismatch")
	err := callWithoutHandshake(t, stranger, 2)
	require.Equal(t, codes.PermissionDenied, status.Code(err))
	require.Contains(t, err.Error(), "cluster ID mismatch")
}

// callWithoutHandshake makes a gRPC call on a connection that is dialed without a route.
func callWithoutHandshake(t *testing.T, from *Mesh, to uint64) error {
	cc, err := DialAsNonMember(from.cfg.Addresses(to)[0], from.cfg.ClientTLS)
	require.NoError(t, err)
	defer cc.Close()
	ctx := metadata.AppendToOutgoingContext(testContext(t),
		metaCluster, formatID(from.ClusterID()), metaFrom, formatID(from.MemberID()), metaTo, formatID(to),
		metaLevel, fmt.Sprint(version.Newest))
	_, err = grpc_health_v1.NewHealthClient(cc).Check(ctx, &grpc_health_v1.HealthCheckRequest{})
	return err
}

// mutualTLS configures a mesh with a certificate from issuer, and to trust the given CA.
func mutualTLS(t *testing.T, issuer, trust *testutil.Cert) func(*Config) {
	certs := []tls.Certificate{issuer.Issue(t, "member", "127.0.0.1").Certificate}
	return func(c *Config) {
		c.ServerTLS = &tls.Config{Certificates: certs, ClientCAs: trust.Pool, ClientAuth: tls.RequireAndVerifyClientCert}
		c.ClientTLS = &tls.Config{Certificates: certs, RootCAs: trust.Pool}
	}
}

func TestMutualTLSAcceptsOnlyCertificatesFromTrustedCA(t *testing.T) {
	ca, other := testutil.NewCA(t, "authority"), testutil.NewCA(t, "authority")
	n := newTestNet(t)
	a, b := n.member(1, mutualTLS(t, ca, ca)), n.member(2, mutualTLS(t, ca, ca))
	got := make(chan string, 1)
	b.Handle(ChannelRaft, func(_ uint64, f []byte) { got <- string(f) })
	grpc_health_v1.RegisterHealthServer(b.Registrar(), whoami{})
	require.NoError(t, a.Start())
	require.NoError(t, b.Start())
	connect(t, a, b, ChannelRaft)
	require.NoError(t, a.Send(2, ChannelRaft, []byte("sealed")))
	require.Equal(t, "sealed", <-got)
	checkGRPC(t, a, b)

	for name, adjust := range map[string]func(*Config){
		// This member trusts the cluster's CA, but its own certificate is from another CA.
		"foreign certificate": mutualTLS(t, other, ca),
		"no certificate":      func(c *Config) { c.ClientTLS = &tls.Config{RootCAs: ca.Pool} },
		"plaintext":           nil,
	} {
		t.Run(name, func(t *testing.T) {
			url := n.addresses(2)[0]
			if name == "plaintext" {
				url = "http" + strings.TrimPrefix(url, "https")
			}
			n := &testNet{t: t, urls: map[uint64][]string{2: {url}}}
			intruder := n.member(3, adjust)
			require.NoError(t, intruder.Start())
			eventually(t, "the connection failed", func() bool {
				require.ErrorIs(t, intruder.Send(2, ChannelRaft, []byte("x")), ErrNotConnected)
				return intruder.Peers()[0].Err != nil
			})
			for _, s := range b.Peers() {
				require.NotEqual(t, uint64(3), s.Member)
			}
		})
	}
}
