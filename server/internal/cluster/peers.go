package cluster

import (
	"context"
	"fmt"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/internal/tunnel"
)

// Receiver returns the handlers that the mesh or tunnel calls for this cluster.
func (c *Cluster) Receiver() tunnel.Receiver {
	return tunnel.Receiver{Frame: c.receive, Returned: c.returned, Down: c.peerDown, Accepted: c.Router.PeerAccepted}
}

func (c *Cluster) send(to uint64, frame []byte) error {
	return c.Mesh.Send(to, peer.ChannelRequest, frame)
}

// receive passes on a frame of the request channel by its first byte.
func (c *Cluster) receive(from uint64, frame []byte) {
	switch {
	case len(frame) == 0:
	case frame[0] <= sequencer.FrameKindMax:
		c.Placement.HandleFrame(from, frame)
	case frame[0] == frameCall || frame[0] == frameCallReply:
		if err := c.Calls.handle(from, frame); err != nil {
			c.Log.Warn("dropped a frame of another member", zap.Uint64("member", from), zap.Error(err))
		}
	default:
		c.Router.HandleFrame(from, frame)
	}
}

func (c *Cluster) peerDown(member uint64, ch peer.Channel) {
	c.Router.PeerDown(member, ch)
	if ch == peer.ChannelRequest {
		c.endCalls(member)
	}
}

// endCalls ends all that waits for a member's answer, but the router's requests.
func (c *Cluster) endCalls(member uint64) {
	c.Placement.PeerDown(member)
	c.Calls.peerDown(member)
}

// returned takes the beginning of a frame that found no member. Of the router's requests only that
// one is settled: the member may have taken others. For the rest it is a lost connection.
func (c *Cluster) returned(member uint64, head []byte) {
	c.Router.Undelivered(member, head)
	c.endCalls(member)
}

// connected tells whether requests can be sent to a member, and has it dialled if not.
func (c *Cluster) connected(member uint64) bool {
	_, err := c.Mesh.Connected(member, peer.ChannelRequest)
	return err == nil
}

// Alive tells whether another member is connected in both directions.
func (c *Cluster) Alive(member uint64) bool {
	return member == c.Identity.Member || c.Mesh.Alive(member)
}

// replicaStatus asks a member what its replica of a shard reports.
func (c *Cluster) replicaStatus(ctx context.Context, member, shard uint64) (*kvdpb.ReplicaStatus, error) {
	conn, err := c.Conn(member)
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
