package joining

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

type verifiedPeer struct {
	credentials.AuthInfo
	certificate *x509.Certificate
}

func (p verifiedPeer) TLSState() *tls.ConnectionState {
	return &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{p.certificate}}}
}

func TestAdmissionToAClusterWithAuthentication(t *testing.T) {
	ca := filepath.Join(t.TempDir(), "ca.crt")
	require.NoError(t, os.WriteFile(ca, testutil.NewCA(t, "ca").PEM, 0o600))
	initial := []string{"https://m1:2380"}
	members := []*kvdpb.Member{{Id: clusterstate.MemberID(initial, "prod"), PeerUrls: initial}}
	user, member := &x509.Certificate{}, &x509.Certificate{DNSNames: []string{"m2"}}
	for name, c := range map[string]struct {
		certificate      *x509.Certificate
		peerCA, clientCA string
		token            string
		allow, admitted  bool
	}{
		"no certificate":            {peerCA: ca},
		"the override":              {allow: true, admitted: true},
		"a peer certificate":        {certificate: user, peerCA: ca, admitted: true},
		"a public CA":               {certificate: member},
		"a user of a shared CA":     {certificate: user, peerCA: ca, clientCA: ca},
		"a member of a shared CA":   {certificate: member, peerCA: ca, clientCA: ca, admitted: true},
		"the initial members token": {certificate: member, peerCA: ca, token: "prod", admitted: true},
		"another token":             {certificate: member, peerCA: ca, token: "staging", allow: true},
	} {
		s := &joinService{cfg: config.Default(), authEnabled: func() bool { return true }}
		s.cfg.PeerTLS.TrustedCAFile, s.cfg.ClientTLS.TrustedCAFile, s.cfg.AllowUnauthenticatedJoin = c.peerCA, c.clientCA, c.allow
		ctx := t.Context()
		if c.certificate != nil {
			ctx = peer.NewContext(ctx, &peer.Peer{AuthInfo: verifiedPeer{certificate: c.certificate}})
		}
		err := s.admit(ctx, &kvdpb.JoinRequest{PeerUrls: []string{"https://m2:2380"}, ClusterToken: c.token}, members)
		require.Equal(t, c.admitted, err == nil, "%s: %v", name, err)
	}
}
