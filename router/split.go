package router

import (
	"bytes"
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Split splits the shard that contains the user key, which becomes the first key of the right half.
// It returns when both halves are serving.
func (r *Router) Split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error) {
	left, right, err = r.split(ctx, keyspace.User(key))
	return left, right, clientError(err)
}

func (r *Router) split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error) {
	f := r.shardClient.takeFlight()
	defer r.shardClient.putFlight(f)
	for attempt := 0; ; {
		d := r.shardClient.routes.lookup(key)
		switch {
		case d == nil:
			err = errNoRoute
		case bytes.Equal(d.Start, key):
			return nil, nil, status.Errorf(codes.FailedPrecondition, "kvd: shard %d already begins at %s",
				d.Shard, keyspace.Format(key))
		default:
			left, right, err = r.trySplit(ctx, d, key, attempt)
		}
		switch {
		case err == nil:
			return left, right, nil
		case status.Code(err) == codes.Aborted:
			// The member that was asked does not own the shard.
			attempt, err = attempt+1, r.shardClient.pause(ctx, f, d, attempt, err)
		default:
			attempt, err = r.shardClient.nextTry(ctx, f, d, attempt, true, err)
		}
		if err != nil {
			return nil, nil, err
		}
	}
}

func (r *Router) trySplit(ctx context.Context, d *kvdpb.Descriptor, key []byte, attempt int) (left, right *kvdpb.Descriptor, err error) {
	local, member, err := r.shardClient.target(d, attempt)
	if err != nil {
		return nil, nil, err
	}
	if local != nil {
		return r.cfg.Replicas.Split(ctx, key)
	}
	conn, err := r.shardClient.conn(member)
	if err != nil {
		return nil, nil, err
	}
	resp, err := kvdpb.NewShardsClient(conn).Split(ctx, &kvdpb.SplitRequest{Key: key})
	if err != nil {
		return nil, nil, err
	}
	if resp.Left == nil || resp.Right == nil {
		return nil, nil, errors.New("member answered a split without its halves")
	}
	return resp.Left, resp.Right, nil
}
