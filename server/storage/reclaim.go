package storage

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/adopt/files"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc"
)

const (
	// floorTimeout limits the wait for this member's replicas to drop the history that the cluster
	// has discarded. The replicas need a quorum for that, but defragmentation must also work
	// without a quorum.
	floorTimeout = 2 * time.Second
	floorPoll    = 10 * time.Millisecond
	// guardTimeout limits how long the quota check waits for disk space to be reclaimed, because a
	// write may be waiting for that check. Reclaiming continues in the background.
	guardTimeout = 2 * time.Second
)

// Defragment serves etcd's Defragment, the only call after which the reported database size
// decreases. As in etcd, it succeeds only if this member's data files no longer hold compacted
// values. It also erases them from the Raft log, which etcd does not. If only that part is
// unfinished, Defragment succeeds and reports the reason in a trailer.
func (s *Storage) Defragment(ctx context.Context) error {
	defer s.shown.Store(0)
	compacted, notDiscarded := s.discardCompacted(ctx)
	if err := s.freeCompacted(ctx); err != nil {
		return err
	}
	s.erasure.floorKnown.Store(false)
	obstacle := s.eraser.start(ctx)
	if notDiscarded != nil {
		compacted = s.c.Placement.View().CompactRevision // the member may have caught up since
	}
	switch {
	case obstacle != nil && ctx.Err() != nil:
		return obstacle
	case s.erasure.storesFloor.Load() < compacted:
		return status.Errorf(codes.FailedPrecondition, "kvd: compacted values are not erased yet: %s",
			strings.TrimPrefix(status.Convert(cmp.Or(notDiscarded, obstacle)).Message(), "kvd: "))
	case notDiscarded != nil && s.c.Placement.SequencerMember() == 0:
		return status.Error(codes.FailedPrecondition, "kvd: disk space was freed, but compacted values are not erased yet "+
			"if this member has missed a compaction: repeat defrag when the cluster has quorum")
	case s.c.Tenant == nil && files.Kept(s.c.Config.DataDir):
		return status.Error(codes.FailedPrecondition, "kvd: disk space was freed, but etcd's files from before the conversion "+
			"still hold old values: run kvctl adopt finish with this member's data directory, and repeat defrag")
	case obstacle != nil:
		reqctx.SetErasureTrailer(ctx, obstacle)
	}
	return nil
}

// discardCompacted makes the cluster discard the history that it retains below the compaction
// revision, and returns that revision.
func (s *Storage) discardCompacted(ctx context.Context) (int64, error) {
	// Leave time for the rest, which also works without a quorum.
	wait, cancel := context.WithTimeout(ctx, floorTimeout)
	defer cancel()
	if err := s.erasure.catchUp(wait); err != nil {
		return 0, err
	}
	v := s.c.Placement.View()
	if v.HistoryFloor() >= v.CompactRevision {
		return v.CompactRevision, nil
	}
	return v.CompactRevision, s.c.Forget(ctx, v.CompactRevision)
}

// freeCompacted frees the disk space of everything that was compacted. If the store is close to its
// quota, that includes history that would otherwise be retained.
func (s *Storage) freeCompacted(ctx context.Context) error {
	if err := s.c.Reclaim(ctx); err != nil {
		return err
	}
	wait, cancel := context.WithTimeout(ctx, floorTimeout)
	defer cancel()
	s.trimHistory(wait)
	s.awaitFloor(wait)
	return s.c.Reclaim(ctx)
}

// freeDiscarded frees the disk space of discarded history. It first waits briefly, because a
// compaction that was requested through another member may not have reached the local replicas yet.
func (s *Storage) freeDiscarded(ctx context.Context) error {
	wait, cancel := context.WithTimeout(ctx, guardTimeout/4)
	defer cancel()
	s.awaitFloor(wait)
	return s.c.Reclaim(ctx)
}

// awaitFloor waits until the local replicas have been compacted up to the cluster's oldest retained
// revision, or until ctx ends.
func (s *Storage) awaitFloor(ctx context.Context) {
	delay := timeutil.NewBackoff(time.Millisecond, floorPoll)
	for floor := s.c.Placement.View().HistoryFloor(); ctx.Err() == nil && !s.compactedTo(floor); {
		delay.Wait(ctx)
	}
}

// withGuardTimeout wraps free with guardTimeout for use by the quota check, which cannot wait long.
func (s *Storage) withGuardTimeout(free func(context.Context) error) func() {
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), guardTimeout)
		defer cancel()
		if err := free(ctx); err != nil && ctx.Err() == nil {
			s.c.Log.Warn("could not reclaim disk space", zap.Error(err))
		}
	}
}

// shrink makes the stores as small as possible. It flushes the memtables, which compresses their
// data, and then frees the space of compacted history.
func (s *Storage) shrink(ctx context.Context) error {
	for _, store := range s.c.Stores() {
		if err := store.Flush(); err != nil && !errors.Is(err, mvcc.ErrClosed) {
			s.c.Log.Warn("could not flush a memtable", zap.Error(err))
		}
	}
	return s.freeCompacted(ctx)
}
