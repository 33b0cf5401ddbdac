package safety

import (
	"context"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// Reached implements kvdpb.SafetyServer.
func (s *Safety) Reached(ctx context.Context, req *kvdpb.ReachedRequest) (*kvdpb.ReachedResponse, error) {
	if len(req.Groups) != len(req.Indexes) {
		return nil, status.Errorf(codes.InvalidArgument, "kvd: the request has %d groups but %d indexes",
			len(req.Groups), len(req.Indexes))
	}
	resp := &kvdpb.ReachedResponse{Ready: s.CaughtUp() == nil, SlowSyncs: s.cfg.SlowSyncs()}
	if req.CheckSync {
		if err := s.lacks(ctx); err != nil {
			resp.NotInSync = err.Error()
		} else {
			s.ready.why.Store(nil)
		}
	}
	if hung := s.cfg.Hung(); hung > 0 {
		resp.HungMillis, resp.Unsound = hung.Milliseconds(), req.Groups
		return resp, nil
	}
	var trying sync.WaitGroup
	defer trying.Wait()
	if resp.Tried = resp.Ready && len(req.TryShards) > 0; resp.Tried {
		trying.Go(func() { resp.FailedRoutes = s.try(ctx, req.TryShards) })
	}
	if req.TryDisk && !resp.SlowSyncs {
		trying.Go(func() { resp.SlowSyncs = !s.diskResponds(ctx) })
	}
	reached, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	// Waiting for the groups one at a time is enough: the replicas catch up concurrently, and all
	// waits share one deadline.
	for i, id := range req.Groups {
		switch s.reaches(reached, id, req.Indexes[i]) {
		case Absent:
			resp.Unsound = append(resp.Unsound, id)
		case Behind:
			resp.Behind = append(resp.Behind, id)
		}
	}
	return resp, nil
}

// reaches waits until the local replica of a Raft group has applied index or ctx is done. It
// returns whether the replica is then Current, Behind or Absent.
func (s *Safety) reaches(ctx context.Context, group, index uint64) State {
	if group == placement.Shard {
		return s.placementReaches(ctx, index)
	}
	r, ok := s.cfg.Replicas.Replica(group)
	if !ok || s.cfg.Replicas.Corrupt(group) || s.cfg.Paused(group) {
		return Absent
	}
	if phase := r.Phase(); phase == shard.PhaseFailed || phase == shard.PhaseUnfed {
		return Absent
	}
	if r.AwaitApplied(ctx, index) != nil {
		return Behind
	}
	return Current
}

// placementReaches returns Current if the local replica of the placement group has applied index or
// catches up before ctx ends, and otherwise Behind. It catches up with a Barrier call instead of
// waiting for the index, because that group's applied index can advance without a notification.
func (s *Safety) placementReaches(ctx context.Context, index uint64) State {
	if s.cfg.Placement.View().Index >= index || s.cfg.Placement.Barrier(ctx) == nil {
		return Current
	}
	return Behind
}

// diskResponds reports whether a test write finishes in time. Nothing else reveals that the disk
// of an idle member hangs, until an election needs the member's vote.
func (s *Safety) diskResponds(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout+timeutil.ScaleTimeout(responseTimeout/2, s.cfg.Election))
	defer cancel()
	written := s.disk.DoChan("", func() (any, error) {
		s.cfg.TryDisk()
		return nil, nil
	})
	select {
	case <-written:
		return true
	case <-ctx.Done():
		return false
	}
}
