package router

import (
	"context"
	"math"
	"time"

	"github.com/kvd-io/kvd/internal/base/timeutil"
)

// idleTicks is the number of intervals after which each shard's resolved revision is refreshed.
const idleTicks = 5

// refreshResolved periodically refreshes the resolved revisions of the local replicas, a part of
// them in each interval. While [staleReader.settled] reports that nothing needs a refresh, it sends
// no queries and wakes only every idleTicks intervals.
func (r *staleReader) refreshResolved(ctx context.Context) {
	pause, suspended := r.cfg.ResolveInterval, false
	for tick := uint64(0); timeutil.Sleep(ctx, pause); tick++ {
		switch {
		case r.settled():
			pause, suspended = idleTicks*r.cfg.ResolveInterval, true
		case suspended:
			r.refreshDue(ctx, func(uint64) bool { return true })
			pause, suspended = r.cfg.ResolveInterval, false
		default:
			r.refreshOnce(ctx, tick)
		}
	}
}

// settled reports whether the resolved revisions need no refresh. That is the case if every shard
// has a local replica, and each replica is known to be complete up to both the newest write and the
// compaction revision.
func (r *staleReader) settled() bool {
	newest, resolved := r.cfg.Compacted(), int64(math.MaxInt64)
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
	r.refreshDue(ctx, func(shard uint64) bool { return (shard+tick)%idleTicks == 0 })
}

// refreshDue queries and stores the resolved revisions of the due shards. It ignores failures.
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
	if len(ids) == 0 {
		return
	}
	got, _ := resolveAll(ctx, r.shardClient, 0, ids)
	r.table.learn(got...)
	r.table.keep(func(id uint64) bool { return m.ByID(id) != nil })
}
