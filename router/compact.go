package router

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// collectedPoll is the longest pause between a physical compaction's checks of garbage collection.
const collectedPoll = 20 * time.Millisecond

// Compact raises the compaction revision of the cluster. If req.Physical is set, it waits until
// this member's replicas have removed the compacted versions and freed their disk space.
func (r *Router) Compact(ctx context.Context, req *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	m, err := r.compact(ctx, req)
	return m, clientError(err)
}

func (r *Router) compact(ctx context.Context, req *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	if req.Revision <= 0 {
		return r.compactNothing(ctx, req.Revision)
	}
	wait, cancel := context.WithTimeout(ctx, r.cfg.RequestTimeout)
	defer cancel()
	current, err := r.cfg.Placement.Compact(wait, req.Revision)
	if req.Physical && errors.Is(clientError(err), rpctypes.ErrGRPCCompacted) {
		// The revision is already compacted for clients, but the replicas may still retain history
		// below it. A physical compaction must remove that history too. So if there is any, ignore
		// the "already compacted" error and continue.
		if oldest, g, oerr := r.Oldest(wait); oerr == nil && oldest < req.Revision {
			current, err = g.First, nil
		}
	}
	if err != nil {
		if ctx.Err() == nil && errors.Is(err, context.DeadlineExceeded) {
			err = errTimeout
		}
		return nil, fmt.Errorf("compact at revision %d: %w", req.Revision, err)
	}
	if req.Physical {
		if err := r.cfg.Forget(ctx, req.Revision); err != nil {
			return nil, fmt.Errorf("discard history below revision %d: %w", req.Revision, err)
		}
		if err := r.awaitCollected(ctx, req.Revision); err != nil {
			return nil, err
		}
		if err := r.cfg.Reclaim(ctx); err != nil {
			return nil, err
		}
	}
	return &pb.CompactionResponse{Header: &pb.ResponseHeader{Revision: current}}, nil
}

// compactNothing handles a compaction request for a revision of zero or less. Like etcd, it accepts
// zero if nothing has been compacted yet.
func (r *Router) compactNothing(ctx context.Context, rev int64) (*pb.CompactionResponse, error) {
	g, err := r.shardClient.current(ctx)
	if err != nil {
		return nil, err
	}
	if rev < 0 || g.Reading.CompactRevision > 0 {
		return nil, rpctypes.ErrGRPCCompacted
	}
	return &pb.CompactionResponse{Header: &pb.ResponseHeader{Revision: g.First}}, nil
}

func (r *Router) awaitCollected(ctx context.Context, rev int64) error {
	for delay := timeutil.NewBackoff(time.Millisecond, collectedPoll); r.cfg.Replicas.CollectedRevision() < rev; {
		select {
		case <-time.After(delay.Next()):
		case <-ctx.Done():
			return ctx.Err()
		case <-r.tasks.ctx.Done():
			return errClosed
		}
	}
	return nil
}
