package shard

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

func keys(numbers ...int) (spans []keyspace.Span) {
	for _, n := range numbers {
		spans = append(spans, keyspace.UserSpan(fmt.Appendf(nil, "%06d", n), nil))
	}
	return spans
}

// scatter maps consecutive numbers evenly to 0..999.
func scatter(i int) int { return i * 619 % 1000 }

func filled(write bool, request func(i int) []keyspace.Span) *keySample {
	s := &keySample{}
	for i := range 2*maxSampledRequests + 100 {
		s.take(request(i), write)
	}
	return s
}

func TestBoundariesExistOnlyWhereASplitHelps(t *testing.T) {
	sometimesWide := func(i int) []keyspace.Span {
		if i%20 == 0 {
			return keys(999, 0)
		}
		return keys(scatter(i))
	}
	for name, c := range map[string]struct {
		sample   *keySample
		obstacle string
	}{
		"uniform":            {filled(true, func(i int) []keyspace.Span { return keys(scatter(i)) }), ""},
		"two queues":         {filled(true, func(i int) []keyspace.Span { return keys(i%2*10_000 + i) }), ""},
		"pairs of neighbors": {filled(true, func(i int) []keyspace.Span { return keys(2*scatter(i), 2*scatter(i)+1) }), ""},
		"a few wide reads":   {filled(false, sometimesWide), ""},
		"a few wide writes":  {filled(true, sometimesWide), crossingObstacle},
		"lists":              {filled(false, func(int) []keyspace.Span { return keys(0, 999) }), crossingObstacle},
		"one key":            {filled(true, func(int) []keyspace.Span { return keys(7) }), hotKeyObstacle},
		"ascending":          {filled(true, func(i int) []keyspace.Span { return keys(i) }), driftObstacle},
		"descending":         {filled(true, func(i int) []keyspace.Span { return keys(9999 - i) }), driftObstacle},
	} {
		found, obstacle := c.sample.Boundaries(keyspace.Users())
		require.Equal(t, c.obstacle, obstacle, name)
		require.Equal(t, obstacle == "", len(found) > 0, name)
	}
}

func TestBoundariesReportTheShareBelowThem(t *testing.T) {
	s := filled(false, func(i int) []keyspace.Span { return keys(scatter(i)) })
	found, _ := s.Boundaries(keyspace.Users())
	require.Greater(t, len(found), 20)
	for _, b := range append(found, splitBoundary{s.Median(keyspace.Users()), 0.5}) {
		near := keys(int(1000*b.Share)-20, int(1000*b.Share)+20)
		require.True(t, keyspace.Span{Start: near[0].Start, End: near[1].Start}.Contains(b.Key), "%q at %v", b.Key, b.Share)
	}
	few := keyspace.UserSpan([]byte("0"), []byte("000100"))
	found, obstacle := s.Boundaries(few)
	require.Empty(t, found)
	require.Empty(t, obstacle)
	require.Nil(t, s.Median(few))
}

func TestMedianNeedsAQuarterOfTheRequestsOnEachSide(t *testing.T) {
	require.Nil(t, filled(true, func(i int) []keyspace.Span { return keys(min(i%5, 1)) }).Median(keyspace.Users()))
	require.Equal(t, keys(1)[0].Start, filled(true, func(i int) []keyspace.Span { return keys(i % 2) }).Median(keyspace.Users()))
}

func TestSampleIsBoundedAndFollowsTheRequestRate(t *testing.T) {
	s := &keySample{}
	s.Adapt(1e9)
	s.Adapt(1e9 + 1000*samplesPerInterval)
	require.EqualValues(t, 1000, s.stride.Load())
	s.Adapt(1e9 + 1000*samplesPerInterval + 5)
	for range 2 * maxSampledRequests {
		s.Add([]keyspace.Span{keyspace.UserSpan([]byte(strings.Repeat("k", 10_000)), nil)}, true)
	}
	require.Len(t, s.mu.ring, maxSampledRequests)
	require.Len(t, s.mu.ring[0].first, maxSampledKeyBytes)
}
