package heat

import (
	"cmp"
	"slices"
)

// spot is a range of keys, both ends inclusive, and the requests for them.
type spot struct {
	first, last   string
	reads, writes float64
	// clients are the clients that sent the most of these requests.
	clients []share
}

func (s *spot) weight() float64 { return s.reads + s.writes }

// condense sorts spots and merges neighbors until at most limit remain. Hot spots stay separate. It
// may modify its argument.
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
	// Merge neighbors while their combined weight is at most share. Every remaining pair then
	// weighs more than share, which leaves about limit spots at most.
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
