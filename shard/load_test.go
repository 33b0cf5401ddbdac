package shard

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

func TestLoadBasedSplitKeyDividesSampledWritesEvenly(t *testing.T) {
	all := keyspace.Users()
	key := func(i int) []byte { return keyspace.User(fmt.Appendf(nil, "%04d", i)) }
	var s samples
	require.Nil(t, s.balanced(all))
	for i := range balancedSamples - 1 {
		s.take(key(i))
	}
	require.Nil(t, s.balanced(all), "too few to tell")
	for i := range 10 * sampleKeys {
		s.take(key(1000 + i*7%100))
	}
	require.Len(t, s.mu.keys, sampleKeys)
	require.EqualValues(t, (balancedSamples-1+10*sampleKeys)*sampleEvery, s.writes())
	got := s.balanced(all)
	require.GreaterOrEqual(t, string(got), string(key(1040)))
	require.LessOrEqual(t, string(got), string(key(1060)))
	require.Nil(t, s.balanced(keyspace.Span{Start: key(2000), End: all.End}), "nothing of it is here")

	// No split key helps if a single key is hot.
	for i := range sampleKeys {
		if i%5 == 0 {
			s.take(key(i))
		} else {
			s.take(key(500))
		}
	}
	require.Nil(t, s.balanced(all))
	require.Nil(t, s.balanced(keyspace.Span{Start: key(500), End: key(501)}))

	// With two hot keys, the split key falls between them.
	for i := range sampleKeys {
		s.take(key(500 + i%2))
	}
	require.Equal(t, key(501), s.balanced(all))
}

// Old versions do not count toward the split size, because compaction removes them.
func TestOldVersionsDoNotCountTowardSplitThreshold(t *testing.T) {
	e, err := mvcc.NewEngine(mvcc.EngineOptions{NoBackground: true})
	require.NoError(t, err)
	defer func() { require.NoError(t, e.Close()) }()
	store, err := e.Open(t.TempDir())
	require.NoError(t, err)
	defer func() { require.NoError(t, store.Close()) }()
	share := func() float64 {
		share, err := liveShare(t.Context(), store, keyspace.Users())
		require.NoError(t, err)
		return share
	}
	require.InDelta(t, 1, share(), 0, "nothing is there")
	b := store.NewBatch()
	defer b.Close()
	for rev := range int64(1000) {
		key := keyspace.User(fmt.Appendf(nil, "%03d", rev%100))
		b.Put(rev+2, 0, &mvcc.Effect{Key: key, Value: make([]byte, 100), Create: rev%100 + 2, Version: rev/100 + 1})
	}
	require.NoError(t, b.Commit())
	require.InDelta(t, 0.1, share(), 0.02, "each key has ten versions")
}

func TestEstimateOfLiveDataSizeIsCachedUntilOutdated(t *testing.T) {
	now := time.Now()
	s := &survey{at: now, generation: 3, total: 1600, live: 400}
	for name, c := range map[string]struct {
		age         time.Duration
		generation  uint64
		total, want int64
	}{
		"unchanged":        {time.Minute, 3, 1600, 400},
		"grown":            {time.Minute, 3, 1700, 500},
		"a little smaller": {time.Minute, 3, 1550, 400},
		"compacted":        {time.Minute, 3, 1400, 0},
		"split or merged":  {time.Minute, 4, 1600, 0},
		"old":              {surveyLasts, 3, 1600, 0},
	} {
		live, ok := s.liveBytes(now.Add(c.age), c.generation, c.total)
		require.Equal(t, c.want, live, name)
		require.Equal(t, c.want != 0, ok, name)
	}
}
