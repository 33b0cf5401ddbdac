package shard

import (
	"context"

	"github.com/kvd-io/kvd/shard/ownership"
)

// Resolve returns a revision up to which every write of the shard is applied. The watch hubs use
// it. The sequencer must already have assigned rev, and the result is at least rev.
//
// The steps are those of a linearizable read (type read) of the whole span. Resolve requests the
// current revision R. The read lease must be valid at the clock reading that comes with R, which
// proves that no other owner had served by then. Resolve then waits for every write of this epoch
// that had requested a revision when R arrived. After that, all revisions of the span up to R are
// applied at the returned index, and later writes get revisions above R, under this or any later
// owner. A deposed owner that resumes from a pause gets a fresh R, which its lease does not cover.
func (r *Replica) Resolve(ctx context.Context, rev int64) (Resolved, error) {
	t := r.tenure.Load()
	if t == nil || !t.Serves() {
		return Resolved{}, r.notOwner()
	}
	if t.frozen.Load() {
		// The shard is being merged, and its left neighbor may already accept writes for its keys.
		return Resolved{}, ErrSpanMoving
	}
	type answer struct {
		resolved Resolved
		err      error
	}
	answers := make(chan answer, 1)
	t.Confirm(ctx, func(g ownership.Grant, err error) {
		if err == nil && g.First < rev {
			err = errNotAllotted
		}
		if err != nil {
			answers <- answer{err: err}
			return
		}
		t.pipeline.Barrier(func(ok bool) {
			v := r.view.Load()
			span := *t.served.Load()
			applied := r.applied.Load()
			switch {
			case !ok || !t.Serves():
				answers <- answer{err: r.notOwner()}
				return
			case t.frozen.Load():
				answers <- answer{err: ErrSpanMoving}
				return
			}
			answers <- answer{resolved: Resolved{
				Shard:      r.cfg.Shard,
				Generation: v.Generation(),
				Span:       span,
				Applied:    applied,
				Revision:   g.First,
			}}
		})
	})
	select {
	case a := <-answers:
		return a.resolved, a.err
	case <-ctx.Done():
		return Resolved{}, ctx.Err()
	}
}
