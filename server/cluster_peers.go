package server

import (
	"context"
	"fmt"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// receive passes on a frame of the request channel by its first byte.
func (c *Cluster) receive(from uint64, frame []byte) {
	switch {
	case len(frame) == 0:
	case frame[0] <= sequencer.FrameKindMax:
		c.placement.HandleFrame(from, frame)
	case frame[0] == frameCall || frame[0] == frameCallReply:
		if err := c.calls.handle(from, frame); err != nil {
			c.log.Warn("dropped a frame of another member", zap.Uint64("member", from), zap.Error(err))
		}
	default:
		c.router.HandleFrame(from, frame)
	}
}

func (c *Cluster) peerDown(member uint64, ch peer.Channel) {
	c.router.PeerDown(member, ch)
	if ch == peer.ChannelRequest {
		c.endCalls(member)
	}
}

// endCalls ends all that waits for a member's answer, but the router's requests.
func (c *Cluster) endCalls(member uint64) {
	c.placement.PeerDown(member)
	c.calls.peerDown(member)
}

// returned takes the beginning of a frame that found no member. Of the router's requests only that
// one is settled: the member may have taken others. For the rest it is a lost connection.
func (c *Cluster) returned(member uint64, head []byte) {
	c.router.Undelivered(member, head)
	c.endCalls(member)
}

// connected tells whether requests can be sent to a member, and has it dialled if not.
func (c *Cluster) connected(member uint64) bool {
	_, err := c.mesh.Connected(member, peer.ChannelRequest)
	return err == nil
}

// alive tells whether another member is connected in both directions.
func (c *Cluster) alive(member uint64) bool { return member == c.id.member || c.mesh.Alive(member) }

// askReplica asks a member what its replica of a shard reports.
func (c *Cluster) askReplica(ctx context.Context, member, shard uint64) (*kvdpb.ReplicaStatus, error) {
	conn, err := c.conn(member)
	if err != nil {
		return nil, err
	}
	resp, err := kvdpb.NewShardsClient(conn).Describe(ctx, &kvdpb.DescribeRequest{Shards: []uint64{shard}})
	if err != nil {
		return nil, err
	}
	if len(resp.Replicas) != 1 {
		return nil, fmt.Errorf("member %016x has no replica of shard %d", member, shard)
	}
	return resp.Replicas[0], nil
}
