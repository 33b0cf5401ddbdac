package joining

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// A member that is started with --join asks a running cluster to add it as a learner, and to
// promote it once it has caught up. It needs a prior `member add` only if authentication is enabled
// and it has no peer certificate. The request is idempotent: a cluster that already knows the peer
// URLs returns the existing member. A member that has served before and lost its data directory is
// rejected as usual.

// joinService serves the requests of processes that want to join.
type joinService struct {
	kvdpb.MembershipServer
	cfg         *config.Config
	authEnabled func() bool
	add         AddMember
	log         *zap.Logger
}

// AddMember has the signature of api.Membership.AddMember.
type AddMember func(ctx context.Context, peerURLs []string, learner bool) (*kvdpb.Member, []*kvdpb.Member, error)

// NewService adds Join to the membership service of a placement node.
func NewService(base kvdpb.MembershipServer, cfg *config.Config, authEnabled func() bool, add AddMember, log *zap.Logger) kvdpb.MembershipServer {
	return &joinService{base, cfg, authEnabled, add, log}
}

// Join implements kvdpb.MembershipServer.
func (s *joinService) Join(ctx context.Context, req *kvdpb.JoinRequest) (*kvdpb.MembershipResponse, error) {
	request := &kvdpb.MembershipRequest{Level: req.Level}
	cluster, err := s.Describe(ctx, request) // this also brings the state of authentication up to date
	if err != nil {
		return nil, err
	}
	err = s.admit(ctx, req, cluster.Members)
	if err == nil && hasMemberAt(cluster.Members, req.PeerUrls) {
		return cluster, nil
	}
	if err == nil {
		_, _, err = s.add(ctx, req.PeerUrls, true)
	}
	if !postponed(err) {
		logging.LogAudit(ctx, s.log, logging.AuditEntry{
			Action: "Membership/Join", Target: strings.Join(req.PeerUrls, ","), Result: status.Code(err),
			Caller: reqctx.Caller{Certificate: reqctx.Certificate(ctx)},
		})
	}
	if err != nil && !errors.Is(err, rpctypes.ErrGRPCPeerURLExist) {
		return nil, err
	}
	return s.Describe(ctx, request)
}

// postponed reports whether an error means that the cluster cannot add a member yet. The joining
// member then retries.
func postponed(err error) bool {
	switch rpctypes.Error(err) {
	case rpctypes.ErrTooManyLearners, rpctypes.ErrUnhealthy, rpctypes.ErrMemberNotEnoughStarted:
		return true
	}
	return false
}

func hasMemberAt(members []*kvdpb.Member, urls []string) bool {
	return slices.ContainsFunc(members, func(m *kvdpb.Member) bool { return SharesURL(m.PeerUrls, urls) })
}

// joinIfRunning is called for an initial member with a new data directory. It returns nil if the
// cluster is not yet running at the --join URLs. Otherwise it joins the cluster in one of two ways:
//   - A member that is merely starting late keeps its initial identity.
//   - A member that was removed after losing its data directory gets a new identity.
func joinIfRunning(ctx context.Context, cfg *config.Config, b *config.Bootstrap) (*runningCluster, error) {
	urls := joinURLs(cfg)
	if len(urls) == 0 {
		return nil, nil
	}
	clientTLS, err := cfg.PeerClientTLS()
	if err != nil {
		return nil, err
	}
	// The only initial member has quorum by itself. If it mistook slow peers for absent ones, it
	// would serve a second, empty cluster, so it waits longer.
	alone, timeout := len(b.Members) == 1, probeTimeout
	if alone {
		timeout = requestTimeout
	}
	began := time.Now()
	// Ask for the peer's local view, because the cluster may have no quorum without this member.
	resp, err := describeAny(ctx, urls, clientTLS, timeout, true)
	if err != nil {
		if alone && time.Since(began) >= timeout {
			cfg.Logger.Warn("no member responded in time at the --join URLs, so this member bootstraps a new cluster; "+
				"if the cluster already exists, stop this member and replace it", zap.Error(err))
		}
		return nil, nil // no member is running yet, so the cluster is new
	}
	me := memberAt(ctx, cfg.Logger, cfg.AdvertisePeerURLs, resp.Members)
	if me == nil || me.Name == "" {
		return requestJoin(ctx, cfg)
	}
	return joinedAs(me, resp)
}

// joinURLs returns the URLs of --join without this member's, so that all members can use one list.
func joinURLs(cfg *config.Config) []string {
	own := cfg.AdvertisePeerURLs.StringSlice()
	return slices.DeleteFunc(cfg.Join.StringSlice(), func(url string) bool { return slices.Contains(own, url) })
}

// requestJoin asks a running cluster to add this process. It keeps waiting while the cluster has
// too many learners or is unhealthy, and gives up if no member responds.
func requestJoin(ctx context.Context, cfg *config.Config) (*runningCluster, error) {
	clientTLS, err := cfg.PeerClientTLS()
	if err != nil {
		return nil, err
	}
	urls := joinURLs(cfg)
	if len(urls) == 0 {
		return nil, errors.New("--join lists only this member's own URLs: " + bootstrapAdvice)
	}
	if err := checkPorts(cfg); err != nil {
		return nil, err
	}
	request := &kvdpb.JoinRequest{PeerUrls: cfg.AdvertisePeerURLs.StringSlice(), Level: uint32(version.Newest)}
	if cfg.Explicit("initial-cluster-token") {
		request.ClusterToken = cfg.InitialClusterToken
	}
	var waitsFor string
	respondedAt := time.Now()
	for {
		resp, err := joinIfRisen(ctx, urls, request, clientTLS)
		if err == nil {
			me := memberAt(ctx, cfg.Logger, cfg.AdvertisePeerURLs, resp.Members)
			if me == nil {
				return nil, fmt.Errorf("another member already uses one of this member's peer URLs, %s: %s",
					cfg.AdvertisePeerURLs, formatMembers(resp))
			}
			return joinedAs(me, resp)
		}
		switch {
		case postponed(err):
			respondedAt = time.Now()
			if waitsFor != err.Error() {
				waitsFor = err.Error()
				cfg.Logger.Info("waiting for the cluster to add this member", zap.Error(err))
			}
		case status.Code(err) == codes.FailedPrecondition, status.Code(err) == codes.InvalidArgument:
			return nil, fmt.Errorf("cannot join the cluster at %s: %w", cfg.Join, err)
		case status.Code(err) == codes.PermissionDenied:
			return nil, fmt.Errorf("cannot join the cluster at %s: %s", cfg.Join, status.Convert(err).Message())
		case time.Since(respondedAt) > joinTimeout && errors.Is(err, errBelowOldest):
			return nil, fmt.Errorf("cannot join the cluster at %s: %w", cfg.Join, err)
		case time.Since(respondedAt) > joinTimeout:
			return nil, fmt.Errorf("cannot join the cluster at %s: %w", cfg.Join, explainFailure(ctx, urls, clientTLS, err))
		}
		if !timeutil.Sleep(ctx, joinRetry) {
			return nil, fmt.Errorf("cannot join the cluster at %s: %w", cfg.Join, err)
		}
	}
}

// checkPorts opens the member's ports and closes them again. A member that joined and then failed
// to listen would remain in the cluster as a learner, and block the next member.
func checkPorts(cfg *config.Config) error {
	for _, listen := range []func() ([]config.Listener, error){cfg.ListenPeers, cfg.ListenClients, cfg.ListenClientHTTP, cfg.ListenMetrics} {
		opened, err := listen()
		if err != nil {
			return err
		}
		for _, l := range opened {
			defer l.Close() // all ports stay open until the end, so that they can conflict with each other
		}
	}
	return nil
}

// joinIfRisen calls joinAny, unless a member reports a level below version.Oldest. The cluster then
// stays as it is, and the caller retries, because a new cluster rises within seconds.
func joinIfRisen(ctx context.Context, urls []string, request *kvdpb.JoinRequest, clientTLS *tls.Config) (*kvdpb.MembershipResponse, error) {
	cluster, err := describeAny(ctx, urls, clientTLS, probeTimeout, true)
	if err == nil && version.Level(cluster.Level) < version.Oldest {
		return nil, errBelowOldest
	}
	return joinAny(ctx, urls, request, clientTLS)
}

// joinAny tries the URLs in order until one succeeds. Otherwise it returns the last rejection, or
// the reasons why no member could be reached.
func joinAny(ctx context.Context, urls []string, request *kvdpb.JoinRequest, clientTLS *tls.Config) (*kvdpb.MembershipResponse, error) {
	var refusal, denial error
	var failures []error
	for _, url := range urls {
		resp, err := joinAt(ctx, url, request, clientTLS)
		switch status.Code(err) {
		case codes.OK:
			return resp, nil
		case codes.Unimplemented, codes.Unauthenticated:
			failures = append(failures, fmt.Errorf(
				"%s is a client URL, or runs a version that does not support --join: "+
					"use a peer URL, or kvctl member add and --initial-cluster-state=existing", url))
		case codes.FailedPrecondition, codes.InvalidArgument:
			refusal = err
		case codes.PermissionDenied: // another URL may use TLS, and so accept the member's certificate
			denial = err
		default:
			if rpctypes.Error(err) == rpctypes.ErrUnhealthy {
				refusal = err
			}
			failures = append(failures, fmt.Errorf("%s: %w", url, err))
		}
	}
	if err := cmp.Or(refusal, denial); err != nil {
		return nil, err
	}
	return nil, errors.Join(failures...)
}

func joinAt(ctx context.Context, url string, request *kvdpb.JoinRequest, clientTLS *tls.Config) (*kvdpb.MembershipResponse, error) {
	conn, err := peer.DialAsNonMember(url, clientTLS)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return kvdpb.NewMembershipClient(conn).Join(ctx, request)
}

// CheckRejoin returns an error if the flags do not allow reusing a directory whose member has left
// the cluster.
func CheckRejoin(cfg *config.Config) error {
	if len(cfg.Join) == 0 {
		return errors.New("the member of this data directory has left its cluster, " +
			"and its data has moved to other members: start it with --join, or empty the directory")
	}
	return nil
}

// rejoin returns a new identity for a directory whose member has left the cluster.
func rejoin(ctx context.Context, cfg *config.Config, dir *datadir.Dir) (*Identity, *datadir.Identity, error) {
	if err := CheckRejoin(cfg); err != nil {
		return nil, nil, err
	}
	cfg.Logger.Info("the member of this data directory had left its cluster; joining as a new member",
		zap.String("data-dir", cfg.DataDir))
	if err := dir.Renew(); err != nil {
		return nil, nil, fmt.Errorf("empty the data directory: %w", err)
	}
	wal, err := WALDir(cfg)
	if err == nil && wal != "" {
		err = multiraft.DiscardWAL(wal)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("empty the directory of the raft log: %w", err)
	}
	return joinByItself(ctx, cfg)
}
