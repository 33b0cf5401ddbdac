package replay

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/feature/migrate/source"
)

const (
	// memberTimeout limits a request to a particular member of the etcd, which may be down.
	memberTimeout = 5 * time.Second
	// leaderSearches is how often the leader is looked for before it counts as unreachable.
	leaderSearches = 3
)

var errFixedLeader = errors.New("cannot change the etcd's leader")

// reviveLeases transfers the etcd's leadership, which resets all lease TTLs. If that is impossible,
// it only checks that no lease has expired.
func (c *replicator) reviveLeases(ctx context.Context) error {
	searches := 0
	failed := c.retrier.Do(ctx, "resetting the lease TTLs", func(ctx context.Context) error {
		err := c.changeLeader(ctx)
		if errors.Is(err, errFixedLeader) {
			if searches++; searches == leaderSearches {
				return source.Final(err)
			}
		}
		return err
	})
	if !errors.Is(failed, errFixedLeader) {
		return failed
	}
	leases, err := c.there.Leases(ctx)
	if slices.ContainsFunc(leases, func(l source.Lease) bool { return l.Left <= 0 }) {
		return fmt.Errorf("leases expired while the etcd was fenced, and renewing them takes a leader change: %w", failed)
	}
	return err
}

// changeLeader asks the etcd's leader to hand over to another voter. Followers reject that request.
func (c *replicator) changeLeader(ctx context.Context) error {
	list, err := c.To.MemberList(ctx)
	if err != nil {
		return err
	}
	status, err := pb.NewMaintenanceClient(c.To.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return err
	}
	var leader *pb.Member
	var others []uint64
	for _, m := range list.Members {
		if m.ID == status.Leader {
			leader = m
		} else if !m.IsLearner {
			others = append(others, m.ID)
		}
	}
	switch {
	case leader == nil:
		return errors.New("the etcd has no leader")
	case len(others) == 0:
		return source.Final(fmt.Errorf("%w, because it has a single member: restart it, then run this command again immediately", errFixedLeader))
	}
	conn, err := c.dialMember(ctx, status.Header.ClusterId, leader)
	if err != nil {
		return fmt.Errorf("%w, because member %s is unreachable (%s): add its client URL to --to", errFixedLeader, leader.Name, err.Error())
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	if _, err := pb.NewMaintenanceClient(conn).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: others[rand.IntN(len(others))]}); err != nil {
		return errors.New(err.Error()) // retry any error, because the leader or the members may have changed
	}
	return nil
}

// dialMember connects to one member, through a configured endpoint or an advertised client URL.
func (c *replicator) dialMember(ctx context.Context, cluster uint64, m *pb.Member) (_ *grpc.ClientConn, failed error) {
	for _, endpoint := range slices.Concat(c.To.Endpoints(), m.ClientURLs) {
		short, cancel := context.WithTimeout(ctx, memberTimeout)
		status, err := c.To.Status(short, endpoint)
		cancel()
		switch {
		case err != nil:
			failed = fmt.Errorf("%s: %w", endpoint, err)
		case status.Header.ClusterId != cluster || status.Header.MemberId != m.ID:
			failed = fmt.Errorf("%s belongs to another member", endpoint)
		default:
			return c.To.Dial(endpoint)
		}
	}
	return nil, failed
}
