package cluster

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/descriptors"
)

// capacityTimeout limits the wait for another member to report whether it can take a shard.
const capacityTimeout = time.Second

// capacity checks whether members have the file descriptors for another shard.
type capacity struct {
	member uint64
	budget *descriptors.Budget
	alive  func(member uint64) bool
	conn   func(member uint64) (grpc.ClientConnInterface, error)
	view   func() *clusterstate.View
}

// check fails if one of the members cannot take another shard. A member that does not respond is
// ignored, because the shard can run without it until it is back.
func (r *capacity) check(ctx context.Context, members []uint64) error {
	ctx, cancel := context.WithTimeout(ctx, capacityTimeout)
	defer cancel()
	var wg sync.WaitGroup
	refusals := make([]string, len(members))
	for i, id := range members {
		wg.Go(func() { refusals[i] = r.refusal(ctx, id) })
	}
	wg.Wait()
	for i, reason := range refusals {
		if reason != "" {
			return status.Errorf(codes.FailedPrecondition, "kvd: member %s cannot take another shard: %s",
				safety.Name(r.view(), members[i]), reason)
		}
	}
	return nil
}

// refusal returns the reason why a member cannot take another shard. It returns "" if the member
// can take one or does not respond.
func (r *capacity) refusal(ctx context.Context, member uint64) string {
	if member == r.member {
		return r.localRefusal()
	}
	if !r.alive(member) {
		return ""
	}
	conn, err := r.conn(member)
	if err != nil {
		return ""
	}
	resp, err := kvdpb.NewShardsClient(conn).Describe(ctx, &kvdpb.DescribeRequest{})
	if err != nil {
		return ""
	}
	return resp.NoRoom
}

// CheckReceiver fails if a member's disk hangs, or if a replica of a shard would make the member
// exceed its quota, which stops all writes.
func (c *Cluster) CheckReceiver(ctx context.Context, shard, member uint64) error {
	if c.Placement.HungDisks(ctx)[member] {
		return status.Errorf(codes.FailedPrecondition,
			"kvd: member %s cannot receive a replica, because its disk hangs: choose another member, or restore its disk",
			safety.Name(c.Placement.View(), member))
	}
	v, space := c.Placement.View(), c.hooks.space(ctx)
	if v.Map.ByID(shard).ReplicaOn(member) == nil && space.Disks[member].With(space.Shards[shard]).OverQuota() {
		return status.Errorf(codes.FailedPrecondition,
			"kvd: shard %d does not fit into the quota of member %s: choose another member, or raise its --quota-backend-bytes",
			shard, safety.Name(v, member))
	}
	return nil
}

// localRefusal returns why this member cannot take another shard, or an empty string.
func (r *capacity) localRefusal() string {
	if err := r.budget.Shard(); err != nil {
		return err.Error()
	}
	return ""
}

// freeBytes implements admin.OperationsConfig.FreeBytes.
func (c *Cluster) freeBytes() (bytes int64, known bool) {
	disks, err := c.Host.Disks.Space()
	if err != nil || len(disks) == 0 {
		return 0, false
	}
	return disks[0].Free - space.ReserveOf(disks[0], c.Config.DiskReserveBytes), true
}
