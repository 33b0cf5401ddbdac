package latch

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

func TestSpanSetLookupsMatchLinearSearch(t *testing.T) {
	const keys = 12
	bound := rapid.ByteRange(0, keys)
	span := rapid.Custom(func(t *rapid.T) keyspace.Span {
		return keyspace.Span{Start: []byte{bound.Draw(t, "start")}, End: []byte{bound.Draw(t, "end")}}
	})
	rapid.Check(t, func(t *rapid.T) {
		spans, query := rapid.SliceOfN(span, 0, 6).Draw(t, "spans"), span.Draw(t, "query")
		set := newSpanSet(slices.Clone(spans))
		all, some := true, false
		for k := range byte(keys) {
			key := []byte{k}
			in := slices.ContainsFunc(spans, func(s keyspace.Span) bool { return s.Contains(key) })
			require.Equal(t, in, set.Contains(key))
			if query.Contains(key) {
				all, some = all && in, some || in
			}
		}
		require.Equal(t, all, set.ContainsSpan(query))
		require.Equal(t, some, set.Overlaps(query))
	})
}
