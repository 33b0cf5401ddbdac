package usage

import (
	"cmp"
	"slices"
)

// This file picks the most frequently accessed (hot) keys in a sample of requests. The heat
// map of key accesses merges keys into ranges in several steps. It picks the hot keys at every
// step, so that no hot key disappears into a range.

// HotKeyCount is the number of requests for a key, or for a range of keys.
type HotKeyCount struct {
	Reads, Writes float64
	// Range is set if the count is for a range of keys instead of a single key. A range counts
	// toward the totals, but is never picked as a hot key.
	Range bool
}

const (
	// Thresholds for hot keys. A hot key must get at least the fraction minShare of all requests.
	// It must also meet one of these conditions:
	//
	//   - It gets at least minFactor times the average number of requests per key.
	//   - It gets at least the fraction dominantShare of all requests.
	//   - The average is unknown, because some keys have been merged into ranges.
	minShare      = 0.005
	minFactor     = 2
	dominantShare = 0.2
)

// PickHotKeys returns the indexes of at most limit hot keys. The hottest key comes first. The most
// written key and the most read key come next, so that one kind of request cannot hide the other.
// The remaining hot keys follow in descending order.
func PickHotKeys(counts []HotKeyCount, limit int) []int {
	all := rank(counts, func(c HotKeyCount) float64 { return c.Reads + c.Writes })
	writes := rank(counts, func(c HotKeyCount) float64 { return c.Writes })
	reads := rank(counts, func(c HotKeyCount) float64 { return c.Reads })
	var picked []int
	for _, i := range slices.Concat(first(all), first(writes), first(reads), all) {
		if len(picked) < limit && !slices.Contains(picked, i) {
			picked = append(picked, i)
		}
	}
	return picked
}

func first(indexes []int) []int { return indexes[:min(len(indexes), 1)] }

// rank returns the indexes of the keys that are hot by one measure, in descending order.
func rank(counts []HotKeyCount, measure func(HotKeyCount) float64) (hot []int) {
	total := 0.0
	for _, c := range counts {
		total += measure(c)
	}
	if total <= 0 {
		return nil
	}
	threshold := total * minShare
	if !slices.ContainsFunc(counts, func(c HotKeyCount) bool { return c.Range }) {
		threshold = max(threshold, total*min(minFactor/float64(len(counts)), dominantShare))
	}
	for i, c := range counts {
		if !c.Range && measure(c) >= threshold {
			hot = append(hot, i)
		}
	}
	slices.SortStableFunc(hot, func(a, b int) int { return cmp.Compare(measure(counts[b]), measure(counts[a])) })
	return hot
}
