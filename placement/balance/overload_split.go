package balance

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"
)

const (
	// maxPieces limits how many shards one split for load creates.
	maxPieces = 3
	// dominantShare is the part of a member's work from which one shard counts as its cause.
	dominantShare = 2.0 / 3
	// maxPieceShare is the most of a shard's requests that one piece may keep.
	maxPieceShare = 0.75
	// A split was futile if one piece turns out to have more than futileShare of the work.
	futileShare = 0.9
	// maxSplitsPerMember limits the boundaries that exist because of overload.
	maxSplitsPerMember = 4
	// ownerExcess is how far above the mean utilization the owner of a piece may be. Fewer, larger
	// pieces are less even, but have larger batches.
	ownerExcess = 0.15
)

// pieces returns into how many pieces a member's busiest shard must be split. It returns 1 if
// moving whole shards may be enough.
func (p *relief) pieces(m *memberLoad, goal float64) int {
	s := m.shards[0]
	if alone, _ := predict(m, &p.mean, m.work-p.workOn(s, m.ID)); alone <= goal || !p.dominant(m) {
		return 1
	}
	n, unit := float64(len(p.members)), unitCost(m, &p.mean)/p.mean.capacity
	pieces := 1.0
	switch {
	case p.resource == disk:
		// Choose the count with the smallest part of the shard on the member with the most pieces.
		most := func(k float64) float64 { return math.Ceil(k*float64(len(s.Voters))/n) / k }
		for k := 2.0; k <= maxPieces; k++ {
			if most(k) < most(pieces) {
				pieces = k
			}
		}
		return int(pieces)
	case s.Owner == m.ID:
		pieces = unit * p.ownerWork(s) / (ownerExcess*goal/evenEnough + unit*p.allOwnerWork/n)
	}
	if m.utilization < saturated {
		pieces = min(pieces, 2)
	}
	return int(min(math.Ceil(pieces/(1+weightError)), maxPieces, n))
}

// dominant reports whether a member's busiest shard causes most of its work.
func (p *relief) dominant(m *memberLoad) bool {
	return p.workOn(m.shards[0], m.ID) > dominantShare*m.work
}

// split divides a member's busiest shard, if another member could take over a piece. It also
// returns true if only the rate limit delays the split.
func (p *relief) split(m *memberLoad, pieces int) bool {
	s := m.shards[0]
	// The number of busy shards stays near the number of members.
	if !p.o.Settings.SplitOverloaded || !p.available(s) || p.share(s) <= 1/float64(len(p.members)) || !p.splitsHelp(s) {
		return false
	}
	if most := p.o.Settings.MaxShards; most > 0 {
		pieces = min(pieces, 1+most-len(p.o.Shards)-len(p.b.splits)) // recent splits may not show yet
	}
	keys := splitKeys(s.Boundaries, min(pieces, p.o.Settings.SplitsPerMin+1))
	if len(keys) == 0 || !p.pieceCanLeave(m, s, float64(len(keys)+1)) {
		return false
	}
	p.splitAt(s, keys, fmt.Sprintf("it has %.0f requests per second, and %s is %.0f%% on one of its members but %.0f%% on average",
		s.Reads+s.Writes, p.measure(), 100*m.utilization, 100*p.mean.utilization))
	return true
}

// splitAt decides on a split, unless the rate limit delays it.
func (p *relief) splitAt(s *Shard, keys [][]byte, why string) {
	if len(p.b.splits)+len(keys) > p.o.Settings.SplitsPerMin {
		return
	}
	for range keys {
		p.b.splits = append(p.b.splits, p.o.Now)
	}
	placed := p.b.place(p.o, s, s.Voters...)
	placed.spread, placed.unseenPieces, placed.lastSplit = true, len(keys), loadSplit{p.o.Now, p.share(s)}
	p.decisions = append(p.decisions, Decision{Kind: Split, Shard: s.ID, Key: keys[0], MoreKeys: keys[1:], Why: why})
}

// share returns a shard's part of the cluster's work.
func (p *relief) share(s *Shard) float64 {
	return p.workOn(s, s.Owner) / max(p.allOwnerWork+p.allReplicaWork, 1)
}

// splitsHelp stops a moving hot spot, or a cause that no split removes, from causing splits without
// end.
func (p *relief) splitsHelp(s *Shard) bool {
	if placed := p.b.placed[s.ID]; placed != nil {
		if last := placed.lastSplit; last.share > 0 && p.share(s) > futileShare*last.share && p.o.Now-last.at < noReturnFor {
			return false
		}
	}
	boundaries := 0
	for _, placed := range p.b.placed {
		if placed.splitOff {
			boundaries++
		}
	}
	return boundaries < maxSplitsPerMember*len(p.members)
}

func (p *relief) pieceCanLeave(m *memberLoad, s *Shard, pieces float64) bool {
	if _, ok := p.bestOwner(step{kind: HandOver, shard: s, from: m, work: p.ownerWork(s) / pieces}); ok {
		return true
	}
	if s.Owner == m.ID && p.resource != disk && !p.o.Settings.BalanceOwners {
		return false
	}
	_, ok := p.bestPlace(step{kind: Move, shard: s, from: m, work: p.workOn(s, m.ID) / pieces}, m.ID)
	return ok
}

// splitKeys returns the boundaries that come closest to dividing the requests into equal pieces, in
// ascending order. It returns nil if one piece would keep most of them.
func splitKeys(boundaries []Boundary, pieces int) (keys [][]byte) {
	last, largest := Boundary{}, 0.0
	for i := 1; i < pieces && len(boundaries) > 0; i++ {
		want := float64(i) / float64(pieces)
		best := slices.MinFunc(boundaries, func(x, y Boundary) int { return cmp.Compare(math.Abs(x.Share-want), math.Abs(y.Share-want)) })
		if bytes.Compare(best.Key, last.Key) > 0 {
			keys, largest, last = append(keys, best.Key), max(largest, best.Share-last.Share), best
		}
	}
	if max(largest, 1-last.Share) > maxPieceShare {
		return nil
	}
	return keys
}
