package cluster

import (
	"context"
	"fmt"

	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/proto/peerframe"
)

// Receiver returns the handlers that the mesh or tunnel calls for this cluster.
func (c *Cluster) Receiver() groups.TunnelReceiver {
	return groups.TunnelReceiver{Frame: c.receive, Returned: c.returned, Down: c.peerDown, Accepted: c.Router.PeerAccepted}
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

// endCalls fails all pending sequencer requests and peer calls to member. It does not affect the
// router's requests.
func (c *Cluster) endCalls(member uint64) {
	c.Placement.PeerDown(member)
	c.Calls.PeerDown(member)
}

// returned handles a frame that could not be delivered to a tenant member. head holds the frame's
// first bytes. Of the router's pending requests to that member, only the one in the frame fails,
// because the member may have accepted the others. All pending sequencer requests and peer calls to
// the member fail, as if the connection were lost.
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

// QueryConn is like Conn, but the returned connection sends some small, frequent RPCs over the
// mesh's request channel instead of the gRPC connection.
func (c *Cluster) QueryConn(member uint64) (grpc.ClientConnInterface, error) {
	conn, err := c.Conn(member)
	if err != nil {
		return nil, err
	}
	return c.Calls.Prefer(member, conn, kvdpb.Safety_Reached_FullMethodName, kvdpb.Shards_Describe_FullMethodName,
		kvdpb.Owners_Announce_FullMethodName), nil
}

// replicaStatus requests the status of a shard's replica from the member that holds it.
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
