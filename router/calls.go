package router

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
)

// conn returns the gRPC connection to a member. A failure wraps errNoRoute, because nothing was
// sent and a retry is safe.
func (sc *shardClient) conn(member uint64) (*grpc.ClientConn, error) {
	conn, err := sc.cfg.Mesh.Conn(member)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoRoute, err)
	}
	return conn, nil
}

// callOwner makes one attempt at a call to a shard's owner. It is for calls whose response message
// carries the shard's error in a Failure field. If this member owns the shard, callOwner calls
// here(replica) with the local replica. Otherwise it calls there with a connection to the
// owner, and a context that ends if that owner fails. The call must be safe to repeat. A nil
// descriptor d means that no shard is known for the key.
func callOwner[A interface{ GetFailure() []byte }](ctx context.Context, sc *shardClient, d *kvdpb.Descriptor, attempt int,
	here func(Replica) (A, error), there func(context.Context, *grpc.ClientConn) (A, error),
) (none A, err error) {
	if d == nil {
		return none, errNoRoute
	}
	local, member, err := sc.target(d, attempt)
	if err != nil {
		return none, err
	}
	if local != nil {
		return here(local)
	}
	conn, err := sc.conn(member)
	if err != nil {
		return none, err
	}
	tracked, done := sc.links.To(member).Track(ctx, d.Shard)
	defer done()
	answer, err := there(tracked, conn)
	if err != nil {
		if ctx.Err() != nil {
			return none, ctx.Err()
		}
		if tracked.Err() != nil {
			return none, context.Cause(tracked)
		}
		// The call may or may not have reached the owner.
		return none, fmt.Errorf("%w: %w", link.ErrConnectionLost, err)
	}
	if err = failureOf(member, answer.GetFailure()); err == nil {
		sc.responded(d.Shard, member)
	}
	return answer, err
}

// appendError encodes an error for the Failure field of a response.
func appendError(b []byte, err error) []byte { return link.AppendError(b, err, clientError) }

// failureOf decodes the Failure field of a member's response into an error. It returns nil if the
// field is empty.
func failureOf(member uint64, failure []byte) error {
	if len(failure) == 0 {
		return nil
	}
	if err := link.DecodeError(failure); err != nil {
		return ownerContextError(err)
	}
	return fmt.Errorf("member %016x: %w", member, link.ErrFrame)
}
