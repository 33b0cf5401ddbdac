package healthcmd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// otherMembersTimeout is how long to wait for the other members' responses after one member has
// reported that it has no quorum. That member may merely be partitioned from the others.
const otherMembersTimeout = time.Second

// statusQuery asks each endpoint separately for the cluster's status. That way, the result does not
// depend on a single member, which may be down, partitioned, frozen or outdated.
type statusQuery struct {
	Config  clientv3.Config
	Timeout time.Duration
}

// newStatusQuery creates a statusQuery for the command's target.
func newStatusQuery(cmd *cobra.Command, global *command.GlobalFlags) (*statusQuery, error) {
	cmd.SilenceUsage = true // later errors are not usage errors
	config, err := cli.ClientConfig(cmd, global)
	if err != nil {
		return nil, err
	}
	if err := cli.AddCredentials(config, global); err != nil {
		return nil, err
	}
	return &statusQuery{Config: *config, Timeout: global.CommandTimeOut}, nil
}

type endpointResult[T any] struct {
	response T
	err      error
}

// status returns the cluster status from the first member that has quorum, or else from the member
// that reaches the most voters.
func (a *statusQuery) status(ctx context.Context, busiest int) (*kvdpb.StatusResponse, error) {
	apart := make(chan error, 1)
	go func() { apart <- a.OneCluster(ctx) }()
	s, err := firstWithMajority(ctx, a, func(ctx context.Context, conn *grpc.ClientConn) (*kvdpb.StatusResponse, error) {
		return kvdpb.NewShardAdminClient(conn).Status(ctx, &kvdpb.StatusRequest{Busiest: uint32(busiest)})
	}, func(s *kvdpb.StatusResponse) (bool, uint32) {
		return replication.IsQuorum(s.VotersUp, s.Voters), s.VotersUp
	})
	if different := <-apart; different != nil {
		return nil, different
	}
	return s, err
}

// firstWithMajority queries all endpoints and returns the first response from a member that has
// quorum. Failing that, it returns the response of the member that reaches the most members.
func firstWithMajority[T any](ctx context.Context, a *statusQuery, query func(context.Context,
	*grpc.ClientConn) (*T, error), reaches func(*T) (majority bool, members uint32)) (*T, error) {
	limited, cancel := context.WithTimeout(ctx, a.Timeout)
	defer cancel()
	responses := make(chan endpointResult[*T], len(a.Config.Endpoints))
	for _, endpoint := range a.Config.Endpoints {
		go func() {
			response, err := queryOne(limited, a.Config, endpoint, query)
			responses <- endpointResult[*T]{response, err}
		}()
	}
	var best *T
	var most uint32
	var failures []error
	var enough <-chan time.Time
	for range a.Config.Endpoints {
		select {
		case o := <-responses:
			if o.err != nil {
				failures = append(failures, o.err)
				continue
			}
			majority, members := reaches(o.response)
			if majority {
				return o.response, nil
			}
			if best == nil || members > most {
				best, most = o.response, members
			}
			if enough == nil {
				enough = time.After(otherMembersTimeout)
			}
		case <-enough:
			return best, nil
		}
	}
	if best != nil {
		return best, nil
	}
	return nil, a.explain(ctx, failures)
}

func queryOne[T any](ctx context.Context, config clientv3.Config, endpoint string, query func(context.Context, *grpc.ClientConn) (*T, error)) (*T, error) {
	config.Endpoints, config.Context = []string{endpoint}, ctx
	client, err := clientv3.New(config)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return query(ctx, client.ActiveConnection())
}

// refusedError is an error that a retry cannot fix.
type refusedError struct{ error }

// explain picks the most informative of the endpoints' errors, and turns it into an error for the
// user.
func (a *statusQuery) explain(ctx context.Context, failures []error) error {
	bad := func(err error) error { return cli.WithExitCode(cobrautl.ExitBadConnection, err) }
	notKvd := false
	for _, err := range failures {
		said := status.Convert(err).Message()
		switch {
		case status.Code(err) == codes.Unimplemented && !strings.HasPrefix(said, "kvd: "):
			notKvd = true
		case status.Code(err) == codes.InvalidArgument:
			return cli.WithExitCode(cobrautl.ExitBadArgs, refusedError{errors.New(said)})
		case status.Code(err) == codes.Unauthenticated, status.Code(err) == codes.PermissionDenied, status.Code(err) == codes.Unimplemented:
			return bad(refusedError{errors.New(said)})
		case strings.HasPrefix(said, "etcdserver: "), strings.HasPrefix(said, "kvd: "):
			return bad(errors.New(said)) // a member's own error, not a connection error
		}
	}
	if notKvd {
		return bad(refusedError{errors.New("cannot get the cluster status: the server is not kvd; " +
			"try kvctl endpoint status and kvctl member list")})
	}
	config := a.Config
	config.Username, config.Password, config.Token = "", "", ""
	if err := cli.ReachAny(ctx, config, a.Timeout); err != nil {
		return bad(err)
	}
	if errors.Is(failures[0], context.DeadlineExceeded) || status.Code(failures[0]) == codes.DeadlineExceeded {
		return bad(errors.New("a member accepts connections, but did not report the status in time; it may be overloaded or " +
			"may just have lost quorum: try again, with a longer --dial-timeout and --command-timeout"))
	}
	return bad(errors.New(status.Convert(failures[0]).Message()))
}

// OneCluster returns an error if the endpoints belong to different clusters. It ignores endpoints
// that do not respond within a second.
func (a *statusQuery) OneCluster(ctx context.Context) error {
	if len(a.Config.Endpoints) < 2 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, min(a.Timeout, otherMembersTimeout))
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	clusters := map[uint64][]string{}
	for _, endpoint := range a.Config.Endpoints {
		wg.Go(func() {
			said, err := queryOne(ctx, a.Config, endpoint, func(ctx context.Context, conn *grpc.ClientConn) (*etcdserverpb.StatusResponse, error) {
				return etcdserverpb.NewMaintenanceClient(conn).Status(ctx, &etcdserverpb.StatusRequest{})
			})
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			id := said.Header.GetClusterId()
			clusters[id] = append(clusters[id], endpoint)
		})
	}
	wg.Wait()
	if len(clusters) < 2 {
		return nil
	}
	var text strings.Builder
	fmt.Fprintf(&text, "the endpoints belong to %d different clusters; query one cluster at a time:", len(clusters))
	for _, id := range slices.Sorted(maps.Keys(clusters)) {
		slices.Sort(clusters[id])
		fmt.Fprintf(&text, "\n  cluster %x: --endpoints %s", id, strings.Join(clusters[id], ","))
	}
	return cli.WithExitCode(cobrautl.ExitBadConnection, fmt.Errorf("%s", text.String()))
}
