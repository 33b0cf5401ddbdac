package heat

import (
	"cmp"
	"slices"
)

// spot is a range of keys, both ends inclusive, and the requests for them.
type spot struct {
	first, last   string
	reads, writes float64
	// clients are those that had the most of them.
	clients []share
}

func (s *spot) weight() float64 { return s.reads + s.writes }

// condense puts spots in order and joins neighbours until there are no more than limit. Those with
// many requests stay alone. The spots given may be changed.
func condense(spots []spot, limit int) []spot {
	slices.SortFunc(spots, func(a, b spot) int {
		return cmp.Or(cmp.Compare(a.first, b.first), cmp.Compare(a.last, b.last))
	})
	var merged []spot
	sum := 0.0
	for _, s := range spots {
		sum += s.weight()
		if n := len(merged); n > 0 && merged[n-1].first == s.first && merged[n-1].last == s.last {
			merged[n-1].take(s)
			continue
		}
		merged = append(merged, s)
	}
	if len(merged) <= limit {
		return slices.Clip(merged)
	}
	// Two neighbours have more than a share together, or else are joined: so there are less than
	// twice as many spots as shares.
	share := 2 * sum / float64(limit)
	kept := make([]spot, 0, limit)
	for _, s := range merged {
		if n := len(kept); n > 0 && (kept[n-1].weight()+s.weight() <= share || n == limit) {
			kept[n-1].take(s)
			continue
		}
		kept = append(kept, s)
	}
	return slices.Clip(kept)
}

func (s *spot) take(o spot) {
	s.last = max(s.last, o.last)
	s.reads += o.reads
	s.writes += o.writes
	s.clients = mergeShares(s.clients, o.clients, maxClients)
}
