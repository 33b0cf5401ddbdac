package shard

import (
	"time"

	"github.com/kvd-io/kvd/internal/base/slowest"
)

const (
	// A replica keeps its slowWrites slowest writes for the current and the previous interval of
	// length slowSpan.
	slowWrites = 64
	slowSpan   = 5 * time.Minute
)

// SlowWrite breaks down the latency of a write on the shard's owner.
type SlowWrite struct {
	Shard uint64
	// Revision identifies the write in the cluster.
	Revision int64
	// Latched is the time until evaluation, spent waiting for other writes of the same keys. Queued
	// is the time until the write had a revision and was proposed. Committed is the time until a
	// quorum stored it and this replica applied it.
	Latched, Queued, Committed time.Duration
}

func newSlowWrites() *slowest.List[SlowWrite] {
	return slowest.New[SlowWrite](slowWrites, slowSpan)
}

// noteSlow records a write if it is among the slowest recent ones.
func (t *tenure) noteSlow(revision int64, began, queued, proposed, now time.Time) {
	took := now.Sub(began)
	if !t.slowWrites().Wants(took, now) {
		return
	}
	t.slowWrites().Add(slowest.Entry[SlowWrite]{At: now, Took: took, What: SlowWrite{
		Shard: t.cfg.Shard, Revision: revision, Latched: queued.Sub(began), Queued: proposed.Sub(queued), Committed: now.Sub(proposed),
	}})
}

// Slowest returns the slowest recent writes that this replica served as the owner.
func (r *Replica) Slowest(now time.Time) []slowest.Entry[SlowWrite] { return r.slow.Entries(now) }
