package joining

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/backup/datadir"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/config"
	"github.com/kvd-io/kvd/version"
)

// A member with --join needs nobody who announces it: it asks a running cluster to take it in, as a
// learner, and to let it vote once it has caught up. Asking again is harmless: a cluster that knows
// its peer URLs answers with the member that it is. One that has taken part and lost its directory
// is refused like every other.

// joinService answers processes that are about to join.
type joinService struct {
	kvdpb.MembershipServer
	add AddMember
}

// AddMember is the method of that name of api.Membership.
type AddMember func(ctx context.Context, peerURLs []string, learner bool) (*kvdpb.Member, []*kvdpb.Member, error)

// NewService adds Join to the membership service of a placement node.
func NewService(base kvdpb.MembershipServer, add AddMember) kvdpb.MembershipServer {
	return &joinService{base, add}
}

// Join implements kvdpb.MembershipServer.
func (s *joinService) Join(ctx context.Context, req *kvdpb.JoinRequest) (*kvdpb.MembershipResponse, error) {
	question := &kvdpb.MembershipRequest{Level: req.Level}
	cluster, err := s.Describe(ctx, question)
	if err != nil || announced(cluster.Members, req.PeerUrls) {
		return cluster, err
	}
	_, _, err = s.add(ctx, req.PeerUrls, true)
	if err != nil && !errors.Is(err, rpctypes.ErrGRPCPeerURLExist) {
		return nil, err
	}
	return s.Describe(ctx, question)
}

func announced(members []*kvdpb.Member, urls []string) bool {
	return slices.ContainsFunc(members, func(m *kvdpb.Member) bool { return SharesURL(m.PeerUrls, urls) })
}

// joinIfRunning is for a member that the flags call a founder. It finds the place of that member in
// a cluster that runs at --join, and nil if none does. That is its place as a founder if it only
// comes late, and a new one if it was removed because its directory was lost.
func joinIfRunning(ctx context.Context, cfg *config.Config) (*joined, error) {
	urls := joinURLs(cfg)
	if len(urls) == 0 {
		return nil, nil
	}
	clientTLS, err := cfg.PeerClientTLS()
	if err != nil {
		return nil, err
	}
	// What a member knows by itself, for the cluster may have no majority without this one.
	answer, err := askAny(ctx, urls, clientTLS, birthAskTimeout, true)
	if err != nil {
		return nil, nil // nobody is there yet: the cluster begins
	}
	me := memberAt(ctx, cfg.Logger, cfg.AdvertisePeerURLs, answer.Members)
	if me == nil || me.Name == "" {
		return askToJoin(ctx, cfg)
	}
	return joinedAs(me, answer)
}

// joinURLs are the URLs of --join without this member's: all members may have the same list.
func joinURLs(cfg *config.Config) []string {
	own := cfg.AdvertisePeerURLs.StringSlice()
	return slices.DeleteFunc(cfg.Join.StringSlice(), func(url string) bool { return slices.Contains(own, url) })
}

// askToJoin has a running cluster take this process in. It waits as long as the cluster has no room
// for one more learner, or is not well, and gives up when nobody answers.
func askToJoin(ctx context.Context, cfg *config.Config) (*joined, error) {
	clientTLS, err := cfg.PeerClientTLS()
	if err != nil {
		return nil, err
	}
	urls := joinURLs(cfg)
	if len(urls) == 0 {
		return nil, errors.New("--join lists only this member's own URLs")
	}
	var waitsFor string
	heard := time.Now()
	for {
		answer, err := joinAny(ctx, urls, cfg.AdvertisePeerURLs.StringSlice(), clientTLS)
		if err == nil {
			me := memberAt(ctx, cfg.Logger, cfg.AdvertisePeerURLs, answer.Members)
			if me == nil {
				return nil, fmt.Errorf("another member already uses one of this member's peer URLs, %s: %s",
					cfg.AdvertisePeerURLs, describe(answer))
			}
			return joinedAs(me, answer)
		}
		switch rpctypes.Error(err) {
		case rpctypes.ErrTooManyLearners, rpctypes.ErrUnhealthy, rpctypes.ErrMemberNotEnoughStarted:
			heard = time.Now()
			if waitsFor != err.Error() {
				waitsFor = err.Error()
				cfg.Logger.Info("waiting for the cluster to add this member", zap.Error(err))
			}
		default:
			if time.Since(heard) > joinPatience || status.Code(err) == codes.FailedPrecondition || status.Code(err) == codes.InvalidArgument {
				return nil, fmt.Errorf("cannot join the cluster at %s: %w", cfg.Join, err)
			}
		}
		select {
		case <-time.After(joinRetry):
		case <-ctx.Done():
			return nil, fmt.Errorf("cannot join the cluster at %s: %w", cfg.Join, err)
		}
	}
}

// joinAny asks one URL after the other until one answers, and returns the last refusal, or why
// nobody could be asked.
func joinAny(ctx context.Context, urls, own []string, clientTLS *tls.Config) (*kvdpb.MembershipResponse, error) {
	var refusal error
	var failures []error
	for _, url := range urls {
		answer, err := askToTakeIn(ctx, url, own, clientTLS)
		switch status.Code(err) {
		case codes.OK:
			return answer, nil
		case codes.Unimplemented, codes.Unauthenticated:
			failures = append(failures, fmt.Errorf(
				"%s runs a version that does not support --join: use kvctl member add and --initial-cluster-state=existing", url))
		case codes.FailedPrecondition, codes.InvalidArgument:
			refusal = err
		default:
			if rpctypes.Error(err) == rpctypes.ErrUnhealthy {
				refusal = err
			}
			failures = append(failures, fmt.Errorf("%s: %w", url, err))
		}
	}
	if refusal != nil {
		return nil, refusal
	}
	return nil, errors.Join(failures...)
}

func askToTakeIn(ctx context.Context, url string, own []string, clientTLS *tls.Config) (*kvdpb.MembershipResponse, error) {
	conn, err := peer.Ask(url, clientTLS)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	return kvdpb.NewMembershipClient(conn).Join(ctx, &kvdpb.JoinRequest{PeerUrls: own, Level: uint32(version.Newest)})
}

// comeBack is the identity of a process in a directory whose member has left the cluster. It joins
// as another one.
func comeBack(ctx context.Context, cfg *config.Config, dir *datadir.Dir) (*Identity, *datadir.Stamp, error) {
	if len(cfg.Join) == 0 {
		return nil, nil, errors.New("the member of this data directory has left its cluster, " +
			"and its data has moved to other members: start it with --join, or empty the directory")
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
