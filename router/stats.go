package router

import "sync/atomic"

// RangeStats counts the ranges served to this member's clients, by where they were read. A
// cross-shard range counts once per shard.
type RangeStats struct {
	// Owned counts the ranges that were read from an owner on this member. Copied counts those read
	// from a follower replica on this member, and Asked those read from an owner on another member.
	Owned, Copied, Asked uint64
	// FollowerGets counts the linearizable gets of single keys that a follower replica on this
	// member served. The other fields do not count gets.
	FollowerGets uint64
}

type rangeCounts struct{ owned, copied, asked atomic.Uint64 }

// Ranges returns the range counters of this member.
func (r *Router) Ranges() RangeStats {
	return RangeStats{
		Owned: r.reads.counts.owned.Load(), Copied: r.reads.counts.copied.Load(), Asked: r.reads.counts.asked.Load(),
		FollowerGets: r.shardClient.followerGets.Load(),
	}
}

// LinkStats holds the statistics of the link to one peer.
type LinkStats struct {
	Member uint64
	// Calls is the total number of calls sent to the peer, and InFlight the number that await a
	// reply. Serving is the number of the peer's requests that this member is executing.
	Calls             uint64
	InFlight, Serving int
}

// Stats returns the statistics of all links, in no particular order.
func (r *Router) Stats() []LinkStats {
	var all []LinkStats
	for member, l := range r.links.All() {
		s := l.Stats()
		all = append(all, LinkStats{Member: member, Calls: s.Calls, InFlight: s.InFlight, Serving: s.Serving})
	}
	return all
}
