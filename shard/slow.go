package shard

import (
	"time"

	"github.com/kvd-io/kvd/internal/slowest"
)

const (
	// slowWrites is how many slow writes a replica remembers, of the present slowSpan and of the
	// one before. Members remember 256 of their clients' requests.
	slowWrites = 64
	slowSpan   = 5 * time.Minute
)

// SlowWrite tells what the owner of a shard spent the time of a write on.
type SlowWrite struct {
	Shard uint64
	// Revision is the one that the write got: no other write of the cluster has it.
	Revision int64
	// Latched is the time until it was evaluated, which is spent on waiting for other writes of the
	// same keys. Queued is the time until it had its revision and was proposed, and Committed the
	// rest: a majority stored it and this replica applied it.
	Latched, Queued, Committed time.Duration
}

func newSlowWrites() *slowest.List[SlowWrite] {
	return slowest.New[SlowWrite](slowWrites, slowSpan)
}

// noteSlow remembers the write if it is among the slowest of late.
func (w *write) noteSlow(proposed, now time.Time) {
	took := now.Sub(w.began)
	if !w.first.slowWrites().Wants(took, now) {
		return
	}
	w.first.slowWrites().Add(slowest.Entry[SlowWrite]{At: now, Took: took, What: SlowWrite{
		Shard: w.first.cfg.Shard, Revision: w.out.Txn.Revision,
		Latched: w.queued.Sub(w.began), Queued: proposed.Sub(w.queued), Committed: now.Sub(proposed),
	}})
}

// Slowest returns the slowest writes of late that this replica has served as the owner.
func (r *Replica) Slowest(now time.Time) []slowest.Entry[SlowWrite] { return r.slow.Entries(now) }
