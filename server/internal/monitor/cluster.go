package monitor

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/internal/cluster"
	"github.com/kvd-io/kvd/shard"
)

// leadsShards reports whether this member leads the raft group of any shard.
func leadsShards(c *cluster.Cluster) (leads bool) {
	c.Manager.Each(func(r *shard.Replica) bool {
		leads = r.Leads()
		return !leads
	})
	return leads
}

// sequencerSuccessor chooses the member that should take over the sequencer from this unhealthy
// member: the voter with the lowest ID that is healthier (see fitness.Member.Relieves). It returns
// 0 if there is none.
func sequencerSuccessor(c *cluster.Cluster) uint64 {
	voters, _ := c.Groups.KnownVoters(placement.Shard) // on error, the list is empty
	for _, id := range slices.Sorted(maps.Values(voters)) {
		stays := c.Placement.View().Member(id) != nil && !c.Placement.Leaves(id)
		if id != c.Identity.Member && stays && c.Alive(id) && c.Fitness.Relieves(id) {
			return id
		}
	}
	return 0
}

// giveUpSequencer hands the sequencer to another member, if that member has caught up.
func giveUpSequencer(ctx context.Context, c *cluster.Cluster, to uint64) {
	ctx, cancel := context.WithTimeout(ctx, c.Config.RequestTimeout())
	defer cancel()
	// Ask the successor directly whether it has caught up. Do not use placement.Ready: it needs a
	// response from a quorum, and would wait for this member's slow disk.
	question := &kvdpb.ReachedRequest{Groups: []uint64{placement.Shard}, Indexes: []uint64{c.Placement.View().Index}}
	if reached, err := kvdpb.NewSafetyClient(c.Calls.To(to)).Reached(ctx, question); err != nil || len(reached.Behind) > 0 {
		return
	}
	successor := zap.String("member", fmt.Sprintf("%016x", to))
	if err := c.Placement.HandOver(ctx, to); err != nil {
		c.Log.Warn("could not hand over the sequencer from this member, whose disk is slow", successor, zap.Error(err))
		return
	}
	c.Log.Warn("handed over the sequencer because this member's disk is slow, full or out of inodes", successor)
}

// cutOff returns an error if a shard's owner is on one of the given hosts, which are running but
// unreachable from this member.
func cutOff(ctx context.Context, c *cluster.Cluster, hosts []uint64) error {
	if len(hosts) == 0 {
		return nil
	}
	infos, _, _ := c.Router.ShardsBriefly(ctx) // without a range map there are no owners
	for _, i := range infos {
		owner := i.Status.GetOwnerMember()
		if host, err := c.Groups.HostOf(owner); err == nil && slices.Contains(hosts, host) {
			return fmt.Errorf("this member cannot reach %s, which is running and owns shard %d; use another member, "+
				"and check the network between the two",
				c.Operations.Name(owner), i.Descriptor.Shard)
		}
	}
	return nil
}
