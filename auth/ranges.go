package auth

import (
	"bytes"
	"slices"

	"github.com/kvd-io/kvd/placement/authstate"
)

// interval is a range of user keys. A nil end means no upper bound.
type interval struct{ start, end []byte }

// intervalOf converts etcd's key and range end to an interval.
func intervalOf(key, rangeEnd []byte) interval {
	switch {
	case len(rangeEnd) == 0:
		return interval{key, append(bytes.Clone(key), 0)}
	case authstate.OpenEnd(rangeEnd):
		return interval{key, nil}
	}
	return interval{key, rangeEnd}
}

// compareEnds compares two interval ends. nil sorts last.
func compareEnds(a, b []byte) int {
	switch {
	case a == nil && b == nil:
		return 0
	case a == nil:
		return 1
	case b == nil:
		return -1
	}
	return bytes.Compare(a, b)
}

// ranges is a set of keys, stored as sorted intervals that neither overlap nor touch.
type ranges []interval

// newRanges merges intervals that overlap or touch, so that two adjacent permissions cover a
// request that spans both.
func newRanges(all []interval) ranges {
	all = slices.Clone(all)
	slices.SortFunc(all, func(a, b interval) int { return bytes.Compare(a.start, b.start) })
	var out ranges
	for _, i := range all {
		if n := len(out); n > 0 && (out[n-1].end == nil || bytes.Compare(i.start, out[n-1].end) <= 0) {
			if compareEnds(i.end, out[n-1].end) > 0 {
				out[n-1].end = i.end
			}
			continue
		}
		out = append(out, i)
	}
	return out
}

// around returns the interval that holds key; ok is false if none does.
func (r ranges) around(key []byte) (in interval, ok bool) {
	// Find the last interval that begins at or before key.
	i, found := slices.BinarySearchFunc(r, key, func(i interval, key []byte) int { return bytes.Compare(i.start, key) })
	if !found {
		i--
	}
	if i < 0 || (r[i].end != nil && bytes.Compare(key, r[i].end) >= 0) {
		return interval{}, false
	}
	return r[i], true
}

// cover reports whether the set contains every key of the range given by etcd's key and range end.
func (r ranges) cover(key, rangeEnd []byte) bool {
	in, ok := r.around(key)
	switch {
	case !ok:
		return false
	case len(rangeEnd) == 0:
		return true
	case authstate.OpenEnd(rangeEnd):
		return in.end == nil
	}
	return compareEnds(rangeEnd, in.end) <= 0
}
