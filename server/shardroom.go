package server

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/descriptors"
)

// roomTimeout bounds the question to another member whether it can take a shard.
const roomTimeout = time.Second

// shardRoom tells whether members have the file descriptors for a further shard.
type shardRoom struct {
	member uint64
	here   *descriptors.Budget
	alive  func(member uint64) bool
	conn   func(member uint64) (grpc.ClientConnInterface, error)
	// name is how people call a member.
	name func(member uint64) string
}

// on returns an error that names a member which has no room. One that does not answer is not in the
// way: the shard does without it until it is back.
func (r *shardRoom) on(ctx context.Context, members []uint64) error {
	ctx, cancel := context.WithTimeout(ctx, roomTimeout)
	defer cancel()
	var wg sync.WaitGroup
	refusals := make([]string, len(members))
	for i, id := range members {
		wg.Go(func() { refusals[i] = r.ask(ctx, id) })
	}
	wg.Wait()
	for i, reason := range refusals {
		if reason != "" {
			return status.Errorf(codes.FailedPrecondition, "kvd: member %s cannot take another shard: %s", r.name(members[i]), reason)
		}
	}
	return nil
}

// ask asks a member why it cannot take another shard; empty if it can, or does not say.
func (r *shardRoom) ask(ctx context.Context, member uint64) string {
	if member == r.member {
		return r.lack()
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

// lack says why there is no room on this member; empty if there is.
func (r *shardRoom) lack() string {
	if err := r.here.Shard(); err != nil {
		return err.Error()
	}
	return ""
}
