package router

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

// warm sees to it that what is known of the shards of a serializable read is
// not old, as far as that takes no longer than firstPatience. Most reads find
// that it is so already.
func (r *staleReader) warm(ctx context.Context, pieces []piece) {
	if len(r.table.touch(pieces, time.Now())) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, firstPatience)
	defer cancel()
	select {
	case r.table.asking <- struct{}{}:
		defer func() { <-r.table.asking }()
	case <-ctx.Done():
		return
	}
	// Whoever asked before may have asked for these.
	cold := r.table.touch(pieces, time.Now())
	if len(cold) == 0 {
		return
	}
	r.refresh(ctx, r.cfg.Placement.Map(), cold)
	// Without an answer, too: later reads do not wait.
	r.table.want(cold, time.Now())
}

// refreshResolved keeps the resolved revisions of local replicas fresh.
func (r *staleReader) refreshResolved(ctx context.Context) {
	ticker := time.NewTicker(r.cfg.ResolveInterval)
	defer ticker.Stop()
	for tick := uint64(0); ; tick++ {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		r.refreshOnce(ctx, tick)
	}
}

// refreshOnce does what is due at one tick.
func (r *staleReader) refreshOnce(ctx context.Context, tick uint64) {
	ctx, cancel := context.WithTimeout(ctx, max(r.cfg.ResolveInterval, time.Second))
	defer cancel()
	m := r.cfg.Placement.Map()
	now := time.Now()
	var ids []uint64
	for _, d := range m.Live() {
		if _, ok := r.cfg.Replicas.Replica(d.Shard); ok && r.table.due(d.Shard, tick, now) {
			ids = append(ids, d.Shard)
		}
	}
	r.refresh(ctx, m, ids)
}

// refresh asks about shards. What cannot be had is not learned.
func (r *staleReader) refresh(ctx context.Context, m *clusterstate.Map, ids []uint64) {
	if len(ids) == 0 {
		return
	}
	g, err := r.cfg.Placement.Current(ctx)
	if err != nil {
		return
	}
	got, _ := resolveAll(ctx, r.courier, g.First, ids)
	r.table.learn(got, func(id uint64) bool { return m.ByID(id) != nil })
}
