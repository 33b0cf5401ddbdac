package usage

import (
	"cmp"
	"slices"
)

// spot holds the request counts for the keys from first to last, inclusive.
type spot struct {
	first, last   string
	reads, writes float64
	// clients are the clients that sent the most of these requests.
	clients []share
}

func (s *spot) weight() float64 { return s.reads + s.writes }

// condense sorts key ranges (spots) and merges adjacent ones until at most limit remain. A hot key
// keeps its own spot, which may lie within the range of another spot. condense may modify its
// argument.
func condense(spots []spot, limit int) []spot {
	slices.SortFunc(spots, byKey)
	var merged []spot
	for _, s := range spots {
		if n := len(merged); n > 0 && merged[n-1].first == s.first && merged[n-1].last == s.last {
			merged[n-1].take(s)
			continue
		}
		merged = append(merged, s)
	}
	if len(merged) <= limit {
		return slices.Clip(merged)
	}
	hot, rest := splitHot(merged, limit/hotFraction)
	kept := slices.Concat(mergeNeighbors(rest, limit-len(hot)), hot)
	slices.SortFunc(kept, byKey)
	return kept
}

// hotFraction limits the entries for single hot keys. They may take up to 1/hotFraction of the key
// ranges that are kept for a time interval.
const hotFraction = 8

func byKey(a, b spot) int { return cmp.Or(cmp.Compare(a.first, b.first), cmp.Compare(a.last, b.last)) }

// splitHot picks at most limit single hot keys, and returns them separately from the remaining key
// ranges. It modifies its argument.
func splitHot(spots []spot, limit int) (hot, rest []spot) {
	counts := make([]HotKeyCount, len(spots))
	for i, s := range spots {
		counts[i] = HotKeyCount{Reads: s.reads, Writes: s.writes, Range: s.first != s.last}
	}
	picked := PickHotKeys(counts, limit)
	rest = spots[:0]
	for i, s := range spots {
		if slices.Contains(picked, i) {
			hot = append(hot, s)
		} else {
			rest = append(rest, s)
		}
	}
	return hot, rest
}

// mergeNeighbors merges sorted, adjacent key ranges into at most limit ranges with similar request
// counts.
func mergeNeighbors(spots []spot, limit int) []spot {
	sum := 0.0
	for _, s := range spots {
		sum += s.weight()
	}
	// Merge adjacent ranges as long as their combined request count stays within a threshold (the
	// variable share). In the result, any two adjacent ranges together exceed the threshold. That
	// leaves at most about limit ranges.
	share := 2 * sum / float64(limit)
	kept := make([]spot, 0, limit)
	for _, s := range spots {
		if n := len(kept); n > 0 && (kept[n-1].weight()+s.weight() <= share || n == limit) {
			kept[n-1].take(s)
			continue
		}
		kept = append(kept, s)
	}
	return kept
}

func (s *spot) take(o spot) {
	s.last = max(s.last, o.last)
	s.reads += o.reads
	s.writes += o.writes
	s.clients = mergeShares(s.clients, o.clients, maxClients)
}
