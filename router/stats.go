package router

import "sync/atomic"

// RangeStats count the ranges, and the parts of ranges over several shards, that were answered to
// the clients of this member, by who read them.
type RangeStats struct {
	// Owned were read here, by the owner of the keys, Copied from this member's copy of another
	// member's shard, Asked by the other member.
	Owned, Copied, Asked uint64
}

type rangeCounts struct{ owned, copied, asked atomic.Uint64 }

// Ranges returns who has read the ranges that clients of this member asked for.
func (r *Router) Ranges() RangeStats {
	return RangeStats{Owned: r.reads.counts.owned.Load(), Copied: r.reads.counts.copied.Load(), Asked: r.reads.counts.asked.Load()}
}

// LinkStats are figures of the way to one other member.
type LinkStats struct {
	Member uint64
	// Calls counts the requests and questions that were sent there, InFlight those
	// that wait for an answer, Serving those of that member that are in work here.
	Calls             uint64
	InFlight, Serving int
}

// Stats returns the figures of every member that was ever called, in no order.
func (r *Router) Stats() []LinkStats {
	var all []LinkStats
	for _, l := range r.links.all() {
		all = append(all, l.stats())
	}
	return all
}
