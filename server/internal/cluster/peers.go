package cluster

import (
	"context"
	"fmt"

	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/peerframe"
	"github.com/kvd-io/kvd/multiraft/peer"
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

// receive passes a frame of the request channel to its handler.
func (c *Cluster) receive(from uint64, frame []byte) {
	switch peerframe.HandlerOf(frame) {
	case peerframe.None:
	case peerframe.Sequencer:
		c.Placement.HandleFrame(from, frame)
	case peerframe.Call:
		if err := c.Calls.Handle(from, frame); err != nil {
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

// endCalls fails everything that waits for a member's response, except the router's requests.
func (c *Cluster) endCalls(member uint64) {
	c.Placement.PeerDown(member)
	c.Calls.PeerDown(member)
}

// returned handles the start of a frame that did not reach a tenant member. The router fails only
// that request, because the member may have accepted others. The other components treat it as a
// lost connection.
func (c *Cluster) returned(member uint64, head []byte) {
	c.Router.Undelivered(member, head)
	c.endCalls(member)
}

// connected reports whether requests can be sent to a member, and starts a dial if not.
func (c *Cluster) connected(member uint64) bool {
	_, err := c.Mesh.Connected(member, peer.ChannelRequest)
	return err == nil
}

// Alive reports whether another member is connected in both directions.
func (c *Cluster) Alive(member uint64) bool {
	return member == c.Identity.Member || c.Mesh.Alive(member)
}

// Conn returns a gRPC connection to another member.
func (c *Cluster) Conn(member uint64) (grpc.ClientConnInterface, error) { return c.Mesh.Client(member) }

// Ask is like Conn, but sends the small periodic queries on the request channel.
func (c *Cluster) Ask(member uint64) (grpc.ClientConnInterface, error) {
	conn, err := c.Conn(member)
	if err != nil {
		return nil, err
	}
	return c.Calls.Prefer(member, conn, kvdpb.Safety_Reached_FullMethodName, kvdpb.Shards_Describe_FullMethodName), nil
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
