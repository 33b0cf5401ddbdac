package cluster

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Conn connects with another member over gRPC.
func (c *Cluster) Conn(member uint64) (grpc.ClientConnInterface, error) { return c.Mesh.Client(member) }

// Ask connects with another member for the small questions that members ask each other by
// themselves. They go as calls, and all others over gRPC.
func (c *Cluster) Ask(member uint64) (grpc.ClientConnInterface, error) {
	conn, err := c.Conn(member)
	if err != nil {
		return nil, err
	}
	return quietConn{conn, c.Calls.To(member)}, nil
}

type quietConn struct {
	grpc.ClientConnInterface
	calls grpc.ClientConnInterface
}

// Invoke implements grpc.ClientConnInterface. Members of older releases answer such questions over
// gRPC only.
func (c quietConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	if method == kvdpb.Safety_Reached_FullMethodName || method == kvdpb.Shards_Describe_FullMethodName {
		if err := c.calls.Invoke(ctx, method, args, reply); status.Code(err) != codes.Unimplemented {
			return err
		}
	}
	return c.ClientConnInterface.Invoke(ctx, method, args, reply, opts...)
}
