package latch

import (
	"bytes"
	"slices"
	"sort"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// spanSet is a union of spans. Its elements are sorted and not empty, and they neither overlap nor
// touch.
//
// It answers containment and overlap queries in logarithmic time. Transactions can name tens of
// thousands of spans, so comparing each key with each span is too slow.
type spanSet []keyspace.Span

// newSpanSet returns the union of spans. It reuses the slice, and the result aliases the keys.
func newSpanSet(spans []keyspace.Span) spanSet {
	spans = slices.DeleteFunc(spans, keyspace.Span.Empty)
	slices.SortFunc(spans, func(a, b keyspace.Span) int { return bytes.Compare(a.Start, b.Start) })
	set := spans[:0]
	for _, s := range spans {
		last := len(set) - 1
		switch {
		case last < 0 || bytes.Compare(set[last].End, s.Start) < 0:
			set = append(set, s)
		case bytes.Compare(set[last].End, s.End) < 0:
			set[last].End = s.End
		}
	}
	return set
}

// from returns the first span that ends after key, or the empty span.
func (s spanSet) from(key []byte) keyspace.Span {
	i := sort.Search(len(s), func(i int) bool { return bytes.Compare(key, s[i].End) < 0 })
	if i == len(s) {
		return keyspace.Span{}
	}
	return s[i]
}

// Contains reports whether key is in the set.
func (s spanSet) Contains(key []byte) bool { return s.from(key).Contains(key) }

// ContainsSpan reports whether every key of span is in the set.
func (s spanSet) ContainsSpan(span keyspace.Span) bool { return s.from(span.Start).ContainsSpan(span) }

// Overlaps reports whether some key of span is in the set.
func (s spanSet) Overlaps(span keyspace.Span) bool { return s.from(span.Start).Overlaps(span) }

// Hull returns the smallest span that contains all of spans.
func Hull(spans []keyspace.Span) (hull keyspace.Span) {
	for _, s := range spans {
		switch {
		case s.Empty():
		case hull.Empty():
			hull = s
		default:
			if bytes.Compare(s.Start, hull.Start) < 0 {
				hull.Start = s.Start
			}
			if bytes.Compare(s.End, hull.End) > 0 {
				hull.End = s.End
			}
		}
	}
	return hull
}
