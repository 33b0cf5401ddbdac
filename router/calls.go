package router

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// conn connects with a member for a call of gRPC. Where that fails, nothing was sent.
func (co *courier) conn(member uint64) (*grpc.ClientConn, error) {
	conn, err := co.cfg.Mesh.Conn(member)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoRoute, err)
	}
	return conn, nil
}

// callOwner is one try of a call whose answer carries the errors of a shard: here if this member
// owns the shard, else there. A nil descriptor is a key without a route.
func callOwner[A interface{ GetFailure() []byte }](ctx context.Context, co *courier, d *kvdpb.Descriptor, attempt int,
	here func(Replica) (A, error), there func(*grpc.ClientConn) (A, error),
) (none A, err error) {
	if d == nil {
		return none, errNoRoute
	}
	local, member, err := co.target(d, attempt)
	if err != nil {
		return none, err
	}
	if local != nil {
		return here(local)
	}
	conn, err := co.conn(member)
	if err != nil {
		return none, err
	}
	answer, err := there(conn)
	if err != nil {
		if ctx.Err() != nil {
			return none, ctx.Err()
		}
		// Whether it reached the owner is not known.
		return none, fmt.Errorf("%w: %w", errConnectionLost, err)
	}
	if err = failureOf(member, answer.GetFailure()); err == nil {
		co.answered(d.Shard, member)
	}
	return answer, err
}

// failureOf is the error that a member's answer holds, if any.
func failureOf(member uint64, failure []byte) error {
	if len(failure) == 0 {
		return nil
	}
	in := frameReader{b: failure[1:]}
	if err := in.error(failure[0]); err != nil && !in.bad {
		return ownContext(err)
	}
	return fmt.Errorf("member %016x: %w", member, errFrame)
}
