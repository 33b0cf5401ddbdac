package joining

import (
	"context"
	"crypto/x509"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/certfile"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// admit returns an error if the process that sent req may not join the cluster of these members.
func (s *joinService) admit(ctx context.Context, req *kvdpb.JoinRequest, members []*kvdpb.Member) error {
	if req.ClusterToken != "" && !s.isClusterToken(req.ClusterToken, members) {
		return status.Errorf(codes.PermissionDenied, "kvd: --initial-cluster-token %q is not the token of this cluster: "+
			"check that --join names the right cluster; if it does, correct or remove --initial-cluster-token", req.ClusterToken)
	}
	secured := s.authEnabled() || s.cfg.AuthBootstrap
	if !secured || s.cfg.AllowUnauthenticatedJoin || hasMemberAt(members, req.PeerUrls) || s.hasMemberCertificate(ctx, req.PeerUrls) {
		return nil
	}
	return status.Errorf(codes.PermissionDenied, "kvd: authentication is enabled, and the new member has no verified peer certificate: "+
		"as root, run kvctl member add NAME --learner --peer-urls %s, and start the member again. "+
		"If a firewall protects the peer port, you can instead set --allow-unauthenticated-join on the running members",
		strings.Join(req.PeerUrls, ","))
}

// isClusterToken reports whether token is this cluster's. The cluster does not store its token, and
// this member's flags may omit it. The IDs of the initial members are derived from it, however.
func (s *joinService) isClusterToken(token string, members []*kvdpb.Member) bool {
	return token == s.cfg.InitialClusterToken ||
		slices.ContainsFunc(members, func(m *kvdpb.Member) bool { return m.Id == clusterstate.MemberID(m.PeerUrls, token) })
}

// hasMemberCertificate reports whether the caller has presented a certificate from the peer CA. If
// that CA also issues the clients' certificates, the certificate must cover one of the peer URLs.
func (s *joinService) hasMemberCertificate(ctx context.Context, peerURLs []string) bool {
	certificate := verifiedCertificate(ctx)
	if certificate == nil || s.cfg.PeerTLS.TrustedCAFile == "" { // without the file, any public CA is trusted
		return false
	}
	if !certfile.PeerPortAcceptsClients(&s.cfg.ClientTLS, &s.cfg.PeerTLS) {
		return true
	}
	return slices.ContainsFunc(peerURLs, func(text string) bool {
		u, err := url.Parse(text)
		return err == nil && certificate.VerifyHostname(u.Hostname()) == nil
	})
}

// verifiedCertificate returns the verified certificate of a caller on the peer port, or nil.
func verifiedCertificate(ctx context.Context) *x509.Certificate {
	caller, ok := peer.FromContext(ctx)
	if !ok {
		return nil
	}
	info, ok := caller.AuthInfo.(reqctx.PeerAuthInfo)
	if !ok {
		return nil
	}
	state := info.TLSState()
	if state == nil || len(state.VerifiedChains) == 0 {
		return nil
	}
	return state.VerifiedChains[0][0]
}
