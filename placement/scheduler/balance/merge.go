package balance

import (
	"fmt"
	"slices"
)

const (
	// A shard counts as cold (idle enough to merge) while it gets at most coldWrites writes and
	// coldReads reads per second.
	coldWrites = 1.0
	coldReads  = 100.0
	// A merged shard may be at most 1/mergeShare of the split threshold, so that it is not split
	// again soon.
	mergeShare = 4
)

// Merge picks pairs of adjacent shards to merge, in key order. A shard takes part in one merge at a
// time.
func (b *Balancer) Merge(o Observation) (decisions []Decision) {
	for i := 0; i+1 < len(o.Shards) && len(b.merges) < o.Settings.MergesPerMin; i++ {
		left, right := o.Shards[i], o.Shards[i+1]
		why := b.whyMerge(o, left, right)
		if why == "" || !canColocate(o, left, right) || !o.Moves.CanMerge(left, right) {
			continue
		}
		b.merges = append(b.merges, o.Now)
		b.cooldown[right.ID] = o.Now
		decisions = append(decisions, Decision{Kind: Merge, Shard: left.ID, Right: right.ID, Why: why})
		i++
	}
	return decisions
}

// whyMerge returns the reason to merge two neighbors, or "" if they should stay apart.
func (b *Balancer) whyMerge(o Observation, left, right Shard) string {
	set := o.Settings
	limit := min(set.MergeBytes, set.SplitBytes/mergeShare)
	switch {
	case set.MaxBytes > 0 && left.TotalBytes+right.TotalBytes > set.MaxBytes:
	case set.MergeSmall && b.coldLong(left, o) && b.coldLong(right, o) && left.Bytes+right.Bytes <= limit:
		return fmt.Sprintf("both are idle and total %s, within the limit of %s", size(left.Bytes+right.Bytes), size(limit))
	case !set.MergeEmpty || !right.SplitAutomatically || pinned(right):
	case right.Empty && right.TotalBytes <= set.MergeBytes && b.coldLong(right, o) && b.eligible(left):
		// A merge copies only the right shard, so the left one may be large.
		return "it was split off automatically, and is now empty"
	case b.splitIsObsolete(o, left, right) && right.TotalBytes <= set.UndoBytes && left.Bytes+right.Bytes <= set.SplitBytes-set.SplitBytes/mergeShare:
		return "it was split off because of load, which no longer helps"
	}
	return ""
}

// splitIsObsolete reports whether overload has separated two shards, and has since ended or given
// way to cross-shard transactions.
func (b *Balancer) splitIsObsolete(o Observation, left, right Shard) bool {
	p := b.placed[right.ID]
	if p == nil || !p.splitOff || !b.eligible(left) || !b.eligible(right) || left.Owner != right.Owner {
		return false
	}
	ended := !p.spread && !b.placed[left.ID].isSpread() && calmFor+o.Now-p.spreadAt >= o.Settings.MergeAfter
	return ended || b.isTransactional(left) && b.isTransactional(right)
}

func (b *Balancer) coldLong(s Shard, o Observation) bool {
	since, cold := b.cold[s.ID]
	return cold && o.Now-since >= o.Settings.MergeAfter && b.eligible(s)
}

// canColocate reports whether two shards can have their replicas on the same members, which a merge
// requires. That is the case if they already do. It is also the case if the right shard's replicas
// can move to the left shard's members without becoming less evenly spread over zones.
func canColocate(o Observation, left, right Shard) bool {
	return len(left.Voters) == len(right.Voters) && left.Crowding <= right.Crowding && !slices.ContainsFunc(left.Voters, func(v uint64) bool {
		return !slices.Contains(right.Voters, v) && !slices.ContainsFunc(o.Members, func(m Member) bool { return m.ID == v && m.Alive })
	})
}
