package router

import (
	"context"
	"math"
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

// warm runs before a serializable read. For the shards that have had no recent serializable read,
// it asks the owners up to which revision the local replicas are complete (their resolved
// revision). It waits at most firstReadTimeout. For most reads it has nothing to do.
func (r *staleReader) warm(ctx context.Context, pieces []piece) {
	if len(r.table.touch(pieces, time.Now())) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, firstReadTimeout)
	defer cancel()
	select {
	case r.table.asking <- struct{}{}:
		defer func() { <-r.table.asking }()
	case <-ctx.Done():
		return
	}
	// The previous holder of the semaphore may have refreshed these shards.
	cold := r.table.touch(pieces, time.Now())
	if len(cold) == 0 {
		return
	}
	r.refresh(ctx, r.cfg.Placement.Map(), cold)
	// Mark the shards as recently read even if the refresh failed, so that later reads do not wait
	// for another refresh.
	r.table.want(cold, time.Now())
}

// refreshResolved periodically refreshes the resolved revisions of the local replicas. While
// [staleReader.settled] reports that nothing needs a refresh, it sends no queries and wakes only
// every idleTicks intervals, or when a serializable read arrives.
func (r *staleReader) refreshResolved(ctx context.Context) {
	timer := time.NewTimer(r.cfg.ResolveInterval)
	defer timer.Stop()
	// read is signaled by a serializable read of an idle shard. It is non-nil only while refreshing
	// is suspended.
	var read <-chan struct{}
	for tick := uint64(0); ; tick++ {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-read:
		}
		timer.Reset(r.cfg.ResolveInterval)
		switch {
		case r.settled():
			read = r.table.read
			timer.Reset(idleTicks * r.cfg.ResolveInterval)
		case read != nil:
			read = nil
			r.refreshDue(ctx, func(uint64) bool { return true })
		default:
			r.refreshOnce(ctx, tick)
		}
	}
}

// settled reports whether the resolved revisions need no refresh. That is the case if there are no
// recent serializable reads, every shard has a local replica, and each replica is known to be
// complete up to both the newest write and the compaction revision.
func (r *staleReader) settled() bool {
	if r.table.wantedAny(time.Now()) {
		return false
	}
	newest, resolved := int64(0), int64(math.MaxInt64)
	if r.cfg.Compacted != nil {
		newest = r.cfg.Compacted()
	}
	for _, d := range r.cfg.Placement.Map().Live() {
		rep, ok := r.cfg.Replicas.Replica(d.Shard)
		if !ok {
			return false
		}
		applied := rep.Brief().GetRevision()
		newest, resolved = max(newest, applied), min(resolved, max(applied, r.table.revision(d), emptyRevision))
	}
	return resolved >= newest
}

// refreshOnce refreshes the resolved revisions of the shards that are due at the given tick of the
// refresh loop.
func (r *staleReader) refreshOnce(ctx context.Context, tick uint64) {
	now := time.Now()
	r.refreshDue(ctx, func(shard uint64) bool { return r.table.due(shard, tick, now) })
}

func (r *staleReader) refreshDue(ctx context.Context, due func(shard uint64) bool) {
	ctx, cancel := context.WithTimeout(ctx, max(r.cfg.ResolveInterval, time.Second))
	defer cancel()
	m := r.cfg.Placement.Map()
	var ids []uint64
	for _, d := range m.Live() {
		if _, ok := r.cfg.Replicas.Replica(d.Shard); ok && due(d.Shard) {
			ids = append(ids, d.Shard)
		}
	}
	r.refresh(ctx, m, ids)
}

// refresh queries and stores the resolved revisions of shards. It ignores failures.
func (r *staleReader) refresh(ctx context.Context, m *clusterstate.Map, ids []uint64) {
	if len(ids) == 0 {
		return
	}
	g, err := r.cfg.Placement.Current(ctx)
	if err != nil {
		return
	}
	got, _ := resolveAll(ctx, r.shardClient, g.First, ids)
	r.table.learn(got, func(id uint64) bool { return m.ByID(id) != nil })
}
