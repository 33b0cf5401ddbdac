package router

import (
	"cmp"
	"slices"
	"sync"

	"github.com/kvd-io/kvd/shard"
)

// maxRuns limits the runs that appliedRevisions remembers.
const maxRuns = 32

// appliedRevisions remembers the recent revisions that a local replica has applied, and that wrote
// to no other shard. Each revision belongs to one transaction. So a replica that is complete up to
// the start of a run of such revisions is also complete up to its end, without a query to its
// owner. This keeps serializable reads current at the moment when quorum is lost.
//
// A revision is recorded after its store has it. Take the runs before the snapshot, so that the
// snapshot has those of their revisions that belong to its own shard.
type appliedRevisions struct {
	mu   sync.Mutex
	runs revisionRuns
}

// revisionRuns is sorted, and no two runs touch.
type revisionRuns []revisionRun

// revisionRun holds the revisions in (after, last].
type revisionRun struct{ after, last int64 }

// Applied must be called with the events that a local replica has written to its store.
func (r *Router) Applied(events []shard.Event) {
	if len(events) == 0 {
		return
	}
	a := &r.stale.applied
	a.mu.Lock()
	defer a.mu.Unlock()
	for i := range events {
		if events[i].Sole {
			a.runs = a.runs.with(events[i].Revision)
		}
	}
}

func (a *appliedRevisions) current() revisionRuns {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.runs)
}

// find returns the index of the first run that ends at or after a revision.
func (runs revisionRuns) find(revision int64) int {
	i, _ := slices.BinarySearchFunc(runs, revision, func(r revisionRun, revision int64) int { return cmp.Compare(r.last, revision) })
	return i
}

// with adds a revision, and drops the oldest run if there are too many.
func (runs revisionRuns) with(revision int64) revisionRuns {
	i := runs.find(revision - 1)
	if i == len(runs) || runs[i].after > revision {
		runs = slices.Insert(runs, i, revisionRun{revision - 1, revision})
		return slices.Delete(runs, 0, max(len(runs)-maxRuns, 0))
	}
	runs[i] = revisionRun{min(runs[i].after, revision-1), max(runs[i].last, revision)}
	if i+1 < len(runs) && runs[i+1].after == runs[i].last {
		runs[i].last = runs[i+1].last
		runs = slices.Delete(runs, i+1, i+2)
	}
	return runs
}

// extend returns the revision up to which a replica is complete, if it is complete up to resolved.
func (runs revisionRuns) extend(resolved int64) int64 {
	if i := runs.find(resolved); i < len(runs) && runs[i].after <= resolved {
		return runs[i].last
	}
	return resolved
}
